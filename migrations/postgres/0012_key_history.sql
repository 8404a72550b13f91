-- Version 12 adds the archive's last error, and indexes for the history of a key. Builds of version 11 keep running on it.

-- The id comes before the key's hash, so that completions write to one place per partition. A build blocks the writers of its
-- table, so `keylane migrate` builds those that would take time, or that producers would wait for, concurrently afterward.
DO $index$
BEGIN
    IF pg_relation_size('{outbox}record') = 0 THEN
        CREATE INDEX IF NOT EXISTS {index}record_kept_key ON {outbox}record (partition_no, id, hashtext(record_key)) WHERE status = 1;
    END IF;
    IF pg_relation_size('{outbox}dead_letter') <= 8 * 1024 * 1024 THEN
        CREATE INDEX IF NOT EXISTS {index}dead_letter_key ON {outbox}dead_letter (partition_no, id, hashtext(record_key));
    END IF;
    IF pg_relation_size('{outbox}archive') <= 8 * 1024 * 1024 THEN
        CREATE INDEX IF NOT EXISTS {index}archive_key ON {outbox}archive (partition_no, id, hashtext(record_key));
    ELSE
        RAISE NOTICE '{index}archive is large: `keylane migrate` builds {index}archive_key without blocking writes';
    END IF;
END
$index$;

ALTER TABLE {outbox}archive ADD COLUMN IF NOT EXISTS last_error text;

UPDATE {outbox}meta SET schema_version = 12 WHERE id = 1;
