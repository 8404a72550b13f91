-- Version 8 changes nothing that builds of version 7 rely on, so they keep running during a rollout.

-- 1 if a fallback has completed the record, so that a replay leaves it out.
ALTER TABLE {outbox}record ADD COLUMN by_fallback INTEGER;
ALTER TABLE {outbox}archive ADD COLUMN by_fallback INTEGER;

UPDATE {outbox}meta SET schema_version = 8 WHERE id = 1;
