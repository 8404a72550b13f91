-- Version 12 adds the archive's last error, and indexes for the history of a key. Builds of version 11 keep running on it.

-- The id comes before the key, so that completions write to one place per partition. InnoDB builds both without blocking writes.
-- Kept records are in the index of pending ones.
ALTER TABLE {outbox}archive ADD KEY {index}archive_key (partition_no, id, record_key);
ALTER TABLE {outbox}dead_letter ADD KEY {index}dead_letter_key (partition_no, id, record_key);

-- Last, so that the column shows that the migration has run.
ALTER TABLE {outbox}archive ADD COLUMN last_error TEXT;

UPDATE {outbox}meta SET schema_version = 12 WHERE id = 1;
