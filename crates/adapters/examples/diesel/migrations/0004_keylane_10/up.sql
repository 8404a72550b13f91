-- 0009_owners_and_waits
-- One statement, so it takes effect as a whole or not at all, in any client and within any transaction.
DO $migration$
DECLARE
    keylane_search_path CONSTANT text := current_setting('search_path');
BEGIN
IF (SELECT schema_version FROM outbox_meta) >= 9 THEN RETURN; END IF;
IF (SELECT schema_version FROM outbox_meta) <> 8 THEN RAISE 'migration 9 needs version 8 in outbox_meta'; END IF;
PERFORM set_config('search_path', concat_ws(', ', relnamespace::regnamespace, nullif(current_setting('search_path'), '')), true) FROM pg_class WHERE oid = 'outbox_meta'::regclass AND relnamespace::regnamespace::text <> coalesce(quote_ident(current_schema()), '');
-- Version 9 changes nothing that builds of version 8 rely on, so they keep running during a rollout.

-- The key of the events that were scheduled with a dedup key. NULL if they have several keys, or their producer is older.
ALTER TABLE outbox_dedup ADD COLUMN record_key text;
-- If several events share a dedup key, the number of their records that have not been cancelled.
ALTER TABLE outbox_dedup ADD COLUMN shared_by bigint;

-- When a record first failed, or an open circuit began to hold it back. retry.max_unavailable counts from then.
-- On a busy database, add this column beforehand in a transaction of its own: see docs/upgrades.md. ADD COLUMN IF NOT EXISTS
-- would lock the table even then.
DO $column$ BEGIN
IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'outbox_record'::regclass AND attname = 'failing_since') THEN
ALTER TABLE outbox_record ADD COLUMN failing_since timestamptz;
END IF;
END $column$;

-- The function of version 7, which now stores that key. CREATE OR REPLACE keeps its privileges, but neither its search path nor a
-- SECURITY DEFINER that a DBA has added.
DO $replace$
DECLARE
    previous CONSTANT pg_proc := (SELECT p FROM pg_proc p WHERE oid = 'outbox_write_event'::regproc);
BEGIN
CREATE OR REPLACE FUNCTION outbox_write_event(
    record_type outbox_text, record_key text, payload bytea, content_type text, headers jsonb, event_id uuid,
    delay interval, expires_after interval, dedup_key text
) RETURNS integer
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    path CONSTANT text := set_config('search_path',
        (pg_identify_object('pg_type'::regclass, pg_typeof(record_type), 0)).schema || ', ' || current_setting('search_path'),
        true);
    -- Rejects a key that is empty or too long.
    key_partition CONSTANT smallint := outbox_xxh3_hash(coalesce(record_key, '')) & 255;
    due_at        CONSTANT timestamptz := CASE WHEN delay > interval '0' THEN clock_timestamp() + delay END;
    deadline      CONSTANT timestamptz := clock_timestamp() + expires_after;
    scheduled     integer;
BEGIN
    IF octet_length(convert_to(coalesce(record_type, ''), 'UTF8')) NOT BETWEEN 1 AND 128 THEN
        RAISE EXCEPTION 'a record type has 1 to 128 bytes'
            USING HINT = 'Use the name that its handlers are registered for, such as order.placed.';
    ELSIF payload IS NULL THEN
        RAISE EXCEPTION 'a payload is %, and not NULL', CASE content_type WHEN 'application/json' THEN 'JSON' ELSE 'bytes' END
            USING ERRCODE = 'not_null_violation', HINT = 'Pass ''{}'' for an event without content.';
    ELSIF content_type IS NULL OR length(content_type) > 128 OR content_type COLLATE "C" !~ '^[ -~]+$' THEN
        RAISE EXCEPTION 'a content type has 1 to 128 bytes of printable ASCII' USING HINT = 'Such as application/protobuf.';
    ELSIF octet_length(convert_to(dedup_key, 'UTF8')) NOT BETWEEN 1 AND 255 THEN
        RAISE EXCEPTION 'a dedup key has 1 to 255 bytes, or is NULL';
    ELSIF greatest(delay, -delay, expires_after, -expires_after) > interval '36500 days' THEN
        RAISE EXCEPTION 'a delay or a deadline is within 36500 days, or NULL';
    END IF;
    -- Drivers send NULL for an absent id, and JSON null for an absent map.
    event_id := coalesce(event_id, gen_random_uuid());
    headers := nullif(headers, 'null');
    IF jsonb_typeof(headers) <> 'object' OR jsonb_path_exists(headers, 'strict $.* ? (@.type() <> "string")') THEN
        RAISE EXCEPTION 'headers are a JSON object of strings'
            USING HINT = 'Such as jsonb_build_object(''trace_id'', ''4bf92f35''), or NULL for none.';
    END IF;
    IF dedup_key IS NOT NULL THEN
        INSERT INTO outbox_dedup (dedup_key, record_key) VALUES (dedup_key, record_key) ON CONFLICT DO NOTHING;
        IF NOT FOUND THEN
            RETURN 0;
        END IF;
    END IF;

    INSERT INTO outbox_record (
        event_id, partition_no, record_key, handler, record_type, content_type, payload, headers,
        status, next_attempt_at, expires_at, dedup_key
    )
    SELECT
        event_id, key_partition, record_key, listed.handler, record_type, content_type, payload, headers::text,
        CASE WHEN due_at IS NULL THEN 0 ELSE 4 END, due_at, deadline, CASE WHEN due_at IS NOT NULL THEN dedup_key END
    FROM outbox_handler AS listed
    WHERE record_type LIKE replace(replace(listed.record_type, '_', '|_'), '*', '%') ESCAPE '|'
    GROUP BY listed.handler
    -- The members of a group run in the order of their ids, which must not depend on a locale.
    ORDER BY listed.handler COLLATE "C";

    GET DIAGNOSTICS scheduled = ROW_COUNT;
    IF scheduled = 0 THEN
        RAISE EXCEPTION 'no handler is listed for the record type "%"', record_type
            USING HINT = 'Start a process that handles it once: it lists its handlers in outbox_handler.';
    END IF;
    RETURN scheduled;
END
$$;
EXECUTE (SELECT coalesce(max('ALTER FUNCTION outbox_write_event SET ' || setting), 'SELECT')
         FROM unnest(previous.proconfig) AS setting WHERE setting ~ '^search_path=.' AND setting <> 'search_path=""');
IF previous.prosecdef THEN
    ALTER FUNCTION outbox_write_event SECURITY DEFINER;
END IF;
END
$replace$;

-- Running processes look for the new columns when this count changes.
UPDATE outbox_meta SET cluster_changes = cluster_changes + 1 WHERE id = 1;

UPDATE outbox_meta SET schema_version = 9 WHERE id = 1;
PERFORM set_config('search_path', keylane_search_path, true);
END
$migration$;

-- 0010_dedup_in_triggers
-- One statement, so it takes effect as a whole or not at all, in any client and within any transaction.
DO $migration$
DECLARE
    keylane_search_path CONSTANT text := current_setting('search_path');
BEGIN
IF (SELECT schema_version FROM outbox_meta) >= 10 THEN RETURN; END IF;
IF (SELECT schema_version FROM outbox_meta) <> 9 THEN RAISE 'migration 10 needs version 9 in outbox_meta'; END IF;
PERFORM set_config('search_path', concat_ws(', ', relnamespace::regnamespace, nullif(current_setting('search_path'), '')), true) FROM pg_class WHERE oid = 'outbox_meta'::regclass AND relnamespace::regnamespace::text <> coalesce(quote_ident(current_schema()), '');
-- Version 10 replaces procedures of MariaDB. The other databases only keep the same number.

UPDATE outbox_meta SET schema_version = 10 WHERE id = 1;
PERFORM set_config('search_path', keylane_search_path, true);
END
$migration$;

