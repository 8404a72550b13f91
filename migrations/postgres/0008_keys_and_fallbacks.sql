-- Version 8 changes nothing that builds of version 7 rely on, so they keep running during a rollout.

-- 1 if a fallback has completed the record, so that a replay leaves it out.
ALTER TABLE {outbox}record ADD COLUMN by_fallback smallint;
ALTER TABLE {outbox}archive ADD COLUMN by_fallback smallint;

-- With the key's hash in this index, a search for a key reads no other key's rows. Producers wait for this transaction,
-- so the index of a large table is built concurrently afterward.
DO $index$
BEGIN
    IF pg_relation_size('{outbox}record') <= 8 * 1024 * 1024 THEN
        DROP INDEX IF EXISTS {outbox}record_pending;
        CREATE INDEX {index}record_pending ON {outbox}record (partition_no, id, hashtext(record_key)) WHERE status = 0;
    ELSE
        RAISE NOTICE '{index}record is large: `keylane migrate` rebuilds {index}record_pending without blocking writes';
    END IF;
END
$index$;

UPDATE {outbox}meta SET schema_version = 8 WHERE id = 1;
