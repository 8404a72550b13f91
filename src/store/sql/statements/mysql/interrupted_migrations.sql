-- Migrations that have begun and not ended.
SELECT version FROM {outbox}migration WHERE NOT success ORDER BY version
