-- Version 9 changes nothing that builds of version 8 rely on, so they keep running during a rollout.

-- The key of the events that were scheduled with a dedup key. NULL if they have several keys, or their producer is older.
ALTER TABLE {outbox}dedup ADD COLUMN record_key TEXT;
-- If several events share a dedup key, the number of their records that have not been cancelled.
ALTER TABLE {outbox}dedup ADD COLUMN shared_by INTEGER;

-- When a record first failed, or an open circuit began to hold it back. retry.max_unavailable counts from then.
ALTER TABLE {outbox}record ADD COLUMN failing_since INTEGER;

-- The trigger of version 7, which now stores that key.
DROP TRIGGER IF EXISTS {index}schedule_raw_insert;
CREATE TRIGGER IF NOT EXISTS {index}schedule_raw_insert INSTEAD OF INSERT ON {outbox}schedule_raw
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
        WHEN typeof(NEW.payload) NOT IN ('blob', 'text')
            THEN RAISE(ABORT, 'a payload is bytes, and not NULL')
        WHEN typeof(NEW.content_type) <> 'text' OR length(NEW.content_type) NOT BETWEEN 1 AND 128
            OR NEW.content_type GLOB '*[^ -~]*' OR instr(CAST(NEW.content_type AS BLOB), x'00')
            THEN RAISE(ABORT, 'a content type has 1 to 128 bytes of printable ASCII')
        WHEN NEW.event_id IS NOT NULL AND (typeof(NEW.event_id) <> 'blob' OR length(NEW.event_id) <> 16)
            THEN RAISE(ABORT, 'an event id is the 16 bytes of a uuid as a blob, or NULL for a new one')
        WHEN typeof(NEW.dedup_key) NOT IN ('text', 'null') OR length(CAST(NEW.dedup_key AS BLOB)) NOT BETWEEN 1 AND 255
            OR instr(CAST(NEW.dedup_key AS BLOB), x'00')
            THEN RAISE(ABORT, 'a dedup key has 1 to 255 bytes without NUL, or is NULL')
        -- Text and blobs compare as greater than any number.
        WHEN NEW.delay_seconds NOT BETWEEN -3153600000 AND 3153600000
            OR NEW.expires_after_seconds NOT BETWEEN -3153600000 AND 3153600000
            THEN RAISE(ABORT, 'a delay or a deadline is a number of seconds within 36500 days, or NULL')
        WHEN NOT EXISTS (SELECT 1 FROM {outbox}handler WHERE NEW.record_type GLOB record_type)
            THEN RAISE(ABORT, 'no handler is listed for the record type: start a process that handles it once')
        WHEN nullif(CAST(NEW.headers AS TEXT), 'null') IS NULL
            THEN NULL
        WHEN NOT json_valid(CAST(NEW.headers AS TEXT)) OR json_type(CAST(NEW.headers AS TEXT)) <> 'object'
            OR EXISTS (SELECT 1 FROM json_each(CAST(NEW.headers AS TEXT)) WHERE type <> 'text')
            THEN RAISE(ABORT, 'headers are a JSON object of strings, or NULL: write 2 as "2"')
    END;

    SELECT RAISE(IGNORE) FROM {outbox}dedup WHERE dedup_key = NEW.dedup_key;
    INSERT INTO {outbox}dedup (dedup_key, record_key, created_at)
    SELECT NEW.dedup_key, NEW.record_key, unixepoch() * 1000000 + substr(strftime('%f'), 4) * 1000 WHERE NEW.dedup_key IS NOT NULL;

    INSERT INTO {outbox}record (
        created_at, event_id, partition_no, record_key, handler, record_type, content_type, payload, headers,
        status, next_attempt_at, expires_at, dedup_key
    )
    SELECT
        clock.now,
        -- A uuid of version 4. The subquery runs once, so all records of the event share it.
        coalesce(NEW.event_id, (SELECT CAST(randomblob(6) || x'40' || randomblob(1) || x'80' || randomblob(7) AS BLOB))),
        NEW.partition_no, NEW.record_key, handler, NEW.record_type, NEW.content_type, CAST(NEW.payload AS BLOB),
        nullif(CAST(NEW.headers AS TEXT), 'null'),
        CASE WHEN NEW.delay_seconds > 0 THEN 4 ELSE 0 END,
        CASE WHEN NEW.delay_seconds > 0 THEN clock.now + CAST(NEW.delay_seconds * 1000000 AS INTEGER) END,
        clock.now + CAST(NEW.expires_after_seconds * 1000000 AS INTEGER),
        CASE WHEN NEW.delay_seconds > 0 THEN NEW.dedup_key END
    FROM {outbox}handler, (SELECT unixepoch() * 1000000 + substr(strftime('%f'), 4) * 1000 AS now) AS clock
    WHERE NEW.record_type GLOB record_type
    GROUP BY handler
    ORDER BY handler;
END;

-- Running processes look for the new columns when this count changes.
UPDATE {outbox}meta SET cluster_changes = cluster_changes + 1 WHERE id = 1;

UPDATE {outbox}meta SET schema_version = 9 WHERE id = 1;
