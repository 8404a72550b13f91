-- 0012_key_history
-- One statement, so it takes effect as a whole or not at all, in any client and within any transaction.
DO $migration$
DECLARE
    keylane_search_path CONSTANT text := current_setting('search_path');
BEGIN
IF (SELECT schema_version FROM outbox_meta) >= 12 THEN RETURN; END IF;
IF (SELECT schema_version FROM outbox_meta) <> 11 THEN RAISE 'migration 12 needs version 11 in outbox_meta'; END IF;
PERFORM set_config('search_path', concat_ws(', ', relnamespace::regnamespace, nullif(current_setting('search_path'), '')), true) FROM pg_class WHERE oid = 'outbox_meta'::regclass AND relnamespace::regnamespace::text <> coalesce(quote_ident(current_schema()), '');
-- Version 12 adds the archive's last error, and indexes for the history of a key. Builds of version 11 keep running on it.

-- The id comes before the key's hash, so that completions write to one place per partition. A build blocks the writers of its
-- table, so `keylane migrate` builds those that would take time, or that producers would wait for, concurrently afterward.
DO $index$
BEGIN
    IF pg_relation_size('outbox_record') = 0 THEN
        CREATE INDEX IF NOT EXISTS outbox_record_kept_key ON outbox_record (partition_no, id, hashtext(record_key)) WHERE status = 1;
    END IF;
    IF pg_relation_size('outbox_dead_letter') <= 8 * 1024 * 1024 THEN
        CREATE INDEX IF NOT EXISTS outbox_dead_letter_key ON outbox_dead_letter (partition_no, id, hashtext(record_key));
    END IF;
    IF pg_relation_size('outbox_archive') <= 8 * 1024 * 1024 THEN
        CREATE INDEX IF NOT EXISTS outbox_archive_key ON outbox_archive (partition_no, id, hashtext(record_key));
    ELSE
        RAISE NOTICE 'outbox_archive is large: `keylane migrate` builds outbox_archive_key without blocking writes';
    END IF;
END
$index$;

ALTER TABLE outbox_archive ADD COLUMN IF NOT EXISTS last_error text;

UPDATE outbox_meta SET schema_version = 12 WHERE id = 1;
PERFORM set_config('search_path', keylane_search_path, true);
END
$migration$;

