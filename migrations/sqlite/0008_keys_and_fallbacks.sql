-- Version 8 changes nothing that builds of version 7 rely on, so they keep running during a rollout.

-- What operators have asked of the workers, as JSON.
ALTER TABLE {outbox}meta ADD COLUMN requests TEXT;

-- When a delayed record first failed or was held, or an operator retried a failed one. Alarms count from then.
ALTER TABLE {outbox}record ADD COLUMN waiting_since INTEGER;

-- 1 if a fallback has completed the record, so that a replay leaves it out, and 2 if its handler has skipped it.
ALTER TABLE {outbox}record ADD COLUMN undelivered INTEGER;
ALTER TABLE {outbox}archive ADD COLUMN undelivered INTEGER;

UPDATE {outbox}meta SET schema_version = 8 WHERE id = 1;
