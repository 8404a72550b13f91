-- Version 6 only adds, so builds of version 5 keep running during a rollout.

-- The new id of a renamed handler, which inherits this route when the former id is retired.
ALTER TABLE {outbox}handler ADD COLUMN successor text;

-- Scheduling from SQL. CREATE OR REPLACE keeps the privileges on the function.
CREATE OR REPLACE FUNCTION {outbox}schedule(
    record_type text,
    record_key  text,
    payload     jsonb,
    headers     jsonb DEFAULT NULL,
    event_id    uuid  DEFAULT gen_random_uuid()
) RETURNS integer
LANGUAGE plpgsql AS $$
DECLARE
    -- Refuses a key that is empty or too long.
    key_partition CONSTANT smallint := {outbox}partition_of(coalesce(record_key, ''));
    scheduled     integer;
BEGIN
    IF octet_length(convert_to(coalesce(record_type, ''), 'UTF8')) NOT BETWEEN 1 AND 128 THEN
        RAISE EXCEPTION 'a record type has 1 to 128 bytes'
            USING HINT = 'Use the name that its handlers are registered for, such as order.placed.';
    END IF;
    IF payload IS NULL THEN
        RAISE EXCEPTION 'a payload is JSON, and not NULL'
            USING ERRCODE = 'not_null_violation', HINT = 'Pass ''{}'' for an event without content.';
    END IF;
    -- Drivers send NULL for an absent id, and JSON null for an absent map.
    event_id := coalesce(event_id, gen_random_uuid());
    headers := nullif(headers, 'null');
    IF jsonb_typeof(headers) <> 'object' OR jsonb_path_exists(headers, 'strict $.* ? (@.type() <> "string")') THEN
        RAISE EXCEPTION 'headers are a JSON object of strings'
            USING HINT = 'Such as jsonb_build_object(''trace_id'', ''4bf92f35''), or NULL for none.';
    END IF;

    INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, payload, headers)
    SELECT
        {index}schedule.event_id, key_partition, {index}schedule.record_key, listed.handler,
        {index}schedule.record_type, convert_to({index}schedule.payload::text, 'UTF8'), {index}schedule.headers::text
    FROM {outbox}handler AS listed
    WHERE {index}schedule.record_type LIKE replace(replace(listed.record_type, '_', '|_'), '*', '%') ESCAPE '|'
    GROUP BY listed.handler
    -- The members of a group run in the order of their ids, which must not depend on a locale.
    ORDER BY listed.handler COLLATE "C";

    GET DIAGNOSTICS scheduled = ROW_COUNT;
    IF scheduled = 0 THEN
        RAISE EXCEPTION 'no handler is listed for the record type "%"', record_type
            USING HINT = 'Start a process that handles it once: it lists its handlers in {outbox}handler.';
    END IF;
    RETURN scheduled;
END
$$;

-- json has no implicit cast to jsonb, so it needs overloads, and those would make every call with an untyped literal or
-- parameter ambiguous. Function resolution prefers text to a domain over text. The domain therefore ranks the
-- overloads: jsonb first, then json, then the mixed forms.
DO $$ BEGIN
    CREATE DOMAIN {outbox}text AS text;
EXCEPTION WHEN duplicate_object THEN NULL;
END $$;

CREATE OR REPLACE FUNCTION {outbox}schedule(
    record_type {outbox}text, record_key text, payload json, headers json DEFAULT NULL, event_id uuid DEFAULT NULL
) RETURNS integer
LANGUAGE sql AS $$ SELECT {outbox}schedule($1::text, $2::text, $3::jsonb, $4::jsonb, $5) $$;

CREATE OR REPLACE FUNCTION {outbox}schedule(
    record_type {outbox}text, record_key {outbox}text, payload json, headers jsonb, event_id uuid DEFAULT NULL
) RETURNS integer
LANGUAGE sql AS $$ SELECT {outbox}schedule($1::text, $2::text, $3::jsonb, $4::jsonb, $5) $$;

CREATE OR REPLACE FUNCTION {outbox}schedule(
    record_type {outbox}text, record_key {outbox}text, payload jsonb, headers json, event_id uuid DEFAULT NULL
) RETURNS integer
LANGUAGE sql AS $$ SELECT {outbox}schedule($1::text, $2::text, $3::jsonb, $4::jsonb, $5) $$;

-- Wakes idle workers. Call it after the commit: transactions that notify commit one at a time.
CREATE OR REPLACE FUNCTION {outbox}wake() RETURNS void
LANGUAGE sql AS $$ SELECT pg_catalog.pg_notify('{channel}', '') $$;

-- Makes the functions independent of their caller. "$user" in a stored search path names the schema of the caller, so
-- the path is stored resolved. The secret of the hash is a literal with a backslash.
DO $$
DECLARE
    path CONSTANT text := (
        SELECT string_agg(quote_ident(name), ', ') FROM unnest(current_schemas(false) || 'pg_temp'::name) AS name
    );
    signature text;
BEGIN
    FOREACH signature IN ARRAY ARRAY[
        '{outbox}partition_of(text)',
        '{outbox}schedule(text, text, jsonb, jsonb, uuid)',
        '{outbox}schedule({outbox}text, text, json, json, uuid)',
        '{outbox}schedule({outbox}text, {outbox}text, json, jsonb, uuid)',
        '{outbox}schedule({outbox}text, {outbox}text, jsonb, json, uuid)'
    ] LOOP
        EXECUTE format('ALTER FUNCTION %s SET search_path = %s', signature, path);
    END LOOP;
END
$$;
ALTER FUNCTION {outbox}partition_of(text) SET standard_conforming_strings = on;

-- Record ids repeat after a TRUNCATE, so a dead letter is recognized by its event.
CREATE INDEX {index}dead_letter_event ON {outbox}dead_letter (event_id);

-- A record that is newer than this has only inherited the id, and not the crashes.
ALTER TABLE {outbox}start ADD COLUMN tracked_at timestamptz;

-- The ids of paused handlers, separated by spaces.
ALTER TABLE {outbox}meta ADD COLUMN paused text;

-- The handlers of a worker and their recent calls, as JSON.
ALTER TABLE {outbox}instance ADD COLUMN report text;
ALTER TABLE {outbox}instance ADD COLUMN reported_at timestamptz;

-- The key of the session lock by which peers notice a crash early.
ALTER TABLE {outbox}instance ADD COLUMN session_lock bigint NOT NULL DEFAULT 0;

UPDATE {outbox}meta SET schema_version = 6 WHERE id = 1;
