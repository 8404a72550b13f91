-- On a busy database, add this column beforehand in a transaction of its own: see docs/upgrades.md. ADD COLUMN IF NOT EXISTS
-- would lock the table even then.
DO $column$ BEGIN
IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = '{outbox}record'::regclass AND attname = 'failing_since') THEN
ALTER TABLE {outbox}record ADD COLUMN failing_since timestamptz;
END IF;
END $column$;
