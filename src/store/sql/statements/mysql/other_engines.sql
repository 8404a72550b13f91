-- The tables of the outbox in an engine without transactions.
SELECT table_name, engine FROM information_schema.tables
WHERE table_schema = coalesce($1, database()) AND engine IN ('MyISAM', 'Aria', 'MEMORY') AND table_name IN (
    '{index}meta', '{index}record', '{index}archive', '{index}dead_letter', '{index}lane', '{index}instance',
    '{index}fence', '{index}partition', '{index}handler', '{index}dedup', '{index}start', '{index}key')
