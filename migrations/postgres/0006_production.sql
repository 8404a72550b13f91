-- Version 6 only adds, so builds of version 5 keep running during a rollout.

-- The new id of a renamed handler, which inherits this route when the former id is retired.
ALTER TABLE {outbox}handler ADD COLUMN successor text;

UPDATE {outbox}meta SET schema_version = 6 WHERE id = 1;
