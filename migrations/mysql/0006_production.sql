-- Version 6 only adds, so builds of version 5 keep running during a rollout.

-- The new id of a renamed handler, which inherits this route when the former id is retired.
ALTER TABLE {outbox}handler ADD COLUMN successor VARCHAR(128) CHARACTER SET ascii COLLATE ascii_bin NULL;

-- Record ids repeat after a TRUNCATE, so a dead letter is recognized by its event.
ALTER TABLE {outbox}dead_letter ADD KEY {index}dead_letter_event (event_id);

-- A record that is newer than this has only inherited the id, and not the crashes.
ALTER TABLE {outbox}start ADD COLUMN tracked_at DATETIME(6);

-- The ids of paused handlers, separated by spaces.
ALTER TABLE {outbox}meta ADD COLUMN paused MEDIUMTEXT;

-- The handlers of a worker and their recent calls, as JSON.
ALTER TABLE {outbox}instance ADD COLUMN report MEDIUMTEXT;
ALTER TABLE {outbox}instance ADD COLUMN reported_at DATETIME(6);

-- The key of the session lock by which peers notice a crash early.
ALTER TABLE {outbox}instance ADD COLUMN session_lock BIGINT NOT NULL DEFAULT 0;

UPDATE {outbox}meta SET schema_version = 6 WHERE id = 1;
