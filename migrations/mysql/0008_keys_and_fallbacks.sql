-- Version 8 changes nothing that builds of version 7 rely on, so they keep running during a rollout.

-- With the key in this index, a search for a key reads no other key's rows. InnoDB builds it without blocking writes.
-- OceanBase cannot drop and add one name in a statement. The swap is one statement, because running workers name the index.
ALTER TABLE {outbox}record ADD KEY {index}record_keyed (partition_no, status, next_attempt_at, id, record_key);
ALTER TABLE {outbox}record DROP KEY {index}record_pending, RENAME KEY {index}record_keyed TO {index}record_pending;

-- What operators have asked of the workers, as JSON.
ALTER TABLE {outbox}meta ADD COLUMN requests TEXT;

-- When a delayed record first failed or was held, or an operator retried a failed one. Alarms count from then.
ALTER TABLE {outbox}record ADD COLUMN waiting_since DATETIME(6);

-- 1 if a fallback has completed the record, so that a replay leaves it out, and 2 if its handler has skipped it.
ALTER TABLE {outbox}record ADD COLUMN undelivered TINYINT;
ALTER TABLE {outbox}archive ADD COLUMN undelivered TINYINT;

UPDATE {outbox}meta SET schema_version = 8 WHERE id = 1;
