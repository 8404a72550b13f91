-- Version 6 only adds, so builds of version 5 keep running during a rollout.

-- The new id of a renamed handler, which inherits this route when the former id is retired.
ALTER TABLE {outbox}handler ADD COLUMN successor TEXT;

-- Scheduling from SQL: an INSERT into this view validates an event and writes one record for each of its handlers.
-- The trigger runs in the producer's SQLite library, which may be as old as 3.38. That rules out unhex(), and the default
-- of created_at, which is NULL before 3.42.
CREATE VIEW IF NOT EXISTS {outbox}schedule (record_type, record_key, partition_no, payload, headers, event_id) AS
SELECT NULL, NULL, NULL, NULL, NULL, NULL WHERE 0;

CREATE TRIGGER IF NOT EXISTS {index}schedule_insert INSTEAD OF INSERT ON {outbox}schedule
BEGIN
    SELECT CASE
        WHEN CAST('a' AS BLOB) <> x'61'
            THEN RAISE(ABORT, 'scheduling by this view needs a database in UTF-8')
        WHEN typeof(NEW.record_type) <> 'text' OR length(CAST(NEW.record_type AS BLOB)) NOT BETWEEN 1 AND 128
            THEN RAISE(ABORT, 'a record type is text of 1 to 128 bytes')
        WHEN typeof(NEW.record_key) <> 'text' OR length(CAST(NEW.record_key AS BLOB)) NOT BETWEEN 1 AND 255
            OR instr(CAST(NEW.record_key AS BLOB), x'00')
            THEN RAISE(ABORT, 'a record key is text of 1 to 255 bytes without NUL')
        WHEN NEW.partition_no IS NULL OR NEW.partition_no NOT BETWEEN 0 AND 255
            THEN RAISE(ABORT, 'a partition is a number from 0 to 255: the unsigned xxh3_64 of the key, modulo 256')
        WHEN json_valid(CAST(NEW.payload AS TEXT)) IS NOT 1
            THEN RAISE(ABORT, 'a payload is JSON, and not NULL')
        WHEN NEW.event_id IS NOT NULL AND (typeof(NEW.event_id) <> 'blob' OR length(NEW.event_id) <> 16)
            THEN RAISE(ABORT, 'an event id is the 16 bytes of a uuid as a blob, or NULL for a new one')
        WHEN NOT EXISTS (SELECT 1 FROM {outbox}handler WHERE NEW.record_type GLOB record_type)
            THEN RAISE(ABORT, 'no handler is listed for the record type: start a process that handles it once')
        WHEN nullif(CAST(NEW.headers AS TEXT), 'null') IS NULL
            THEN NULL
        WHEN NOT json_valid(CAST(NEW.headers AS TEXT)) OR json_type(CAST(NEW.headers AS TEXT)) <> 'object'
            OR EXISTS (SELECT 1 FROM json_each(CAST(NEW.headers AS TEXT)) WHERE type <> 'text')
            THEN RAISE(ABORT, 'headers are a JSON object of strings, or NULL: write 2 as "2"')
    END;

    INSERT INTO {outbox}record (created_at, event_id, partition_no, record_key, handler, record_type, payload, headers)
    SELECT
        unixepoch() * 1000000 + substr(strftime('%f'), 4) * 1000,
        -- A uuid of version 4. The subquery runs once, so all records of the event share it.
        coalesce(NEW.event_id, (SELECT CAST(randomblob(6) || x'40' || randomblob(1) || x'80' || randomblob(7) AS BLOB))),
        NEW.partition_no, NEW.record_key, handler, NEW.record_type, CAST(NEW.payload AS BLOB),
        nullif(CAST(NEW.headers AS TEXT), 'null')
    FROM {outbox}handler
    WHERE NEW.record_type GLOB record_type
    GROUP BY handler
    ORDER BY handler;
END;

-- Record ids repeat after a TRUNCATE, so a dead letter is recognized by its event.
CREATE INDEX {index}dead_letter_event ON {outbox}dead_letter (event_id);

-- A record that is newer than this has only inherited the id, and not the crashes.
ALTER TABLE {outbox}start ADD COLUMN tracked_at INTEGER;

-- The ids of paused handlers, separated by spaces.
ALTER TABLE {outbox}meta ADD COLUMN paused TEXT;

-- The handlers of a worker and their recent calls, as JSON.
ALTER TABLE {outbox}instance ADD COLUMN report TEXT;
ALTER TABLE {outbox}instance ADD COLUMN reported_at INTEGER;

-- The key of the session lock by which peers notice a crash early.
ALTER TABLE {outbox}instance ADD COLUMN session_lock INTEGER NOT NULL DEFAULT 0;

UPDATE {outbox}meta SET schema_version = 6 WHERE id = 1;
