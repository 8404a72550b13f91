-- Version 12 adds the archive's last error, and indexes for the history of a key. Builds of version 11 keep running on it.

-- The id comes before the key, so that completions write to one place per partition. A build blocks all writers, so
-- `keylane migrate` leaves these out if a table is large.
CREATE INDEX IF NOT EXISTS {index}record_kept_key ON {outbox}record (partition_no, id, record_key) WHERE status = 1;
CREATE INDEX IF NOT EXISTS {index}archive_key ON {outbox}archive (partition_no, id, record_key);
CREATE INDEX IF NOT EXISTS {index}dead_letter_key ON {outbox}dead_letter (partition_no, id, record_key);

ALTER TABLE {outbox}archive ADD COLUMN last_error TEXT;

UPDATE {outbox}meta SET schema_version = 12 WHERE id = 1;
