-- A row that is no route, if dedup keys have the columns of schema 9. A producer has no privilege to read the version.
-- {given} is the database.
SELECT NULL, NULL FROM information_schema.columns
WHERE table_schema = {given} AND table_name = '{index}dedup' AND column_name = 'shared_by'
