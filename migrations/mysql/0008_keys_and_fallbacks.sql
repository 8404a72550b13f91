-- Version 8 changes nothing that builds of version 7 rely on, so they keep running during a rollout.

-- With the key in this index, a search for a key reads no other key's rows. InnoDB builds it without blocking writes.
ALTER TABLE {outbox}record DROP KEY {index}record_pending, ADD KEY {index}record_pending (partition_no, status, next_attempt_at, id, record_key);

-- 1 if a fallback has completed the record, so that a replay leaves it out.
ALTER TABLE {outbox}record ADD COLUMN by_fallback TINYINT;
ALTER TABLE {outbox}archive ADD COLUMN by_fallback TINYINT;

UPDATE {outbox}meta SET schema_version = 8 WHERE id = 1;
