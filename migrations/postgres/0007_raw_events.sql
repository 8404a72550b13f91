-- Version 7 changes only routines, so builds of version 6 keep running, and workers do not need it.
--
-- No routine stores the name of its schema. Those that clients call have SQL-standard bodies, which refer to other
-- objects by OID. They pass the domain {index}text to a PL/pgSQL function, which finds its schema by that type.

-- The outbox may be in a later schema of the search path, while new functions go into the first. The change lasts
-- for the migration's transaction.
DO $$ BEGIN
    PERFORM set_config('keylane.search_path', current_setting('search_path'), true);
    PERFORM set_config('search_path', string_agg(quote_ident(name), ', '), true)
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace,
        unnest(nspname || array_remove(current_schemas(false), nspname) || 'pg_temp'::name) AS name
    WHERE pg_class.oid = '{outbox}meta'::regclass;
END $$;

-- Version 6 has made it in the first schema of its path.
DO $$ BEGIN
    CREATE DOMAIN {outbox}text AS text;
EXCEPTION WHEN duplicate_object THEN NULL;
END $$;

-- The hash of version 2, without schema names and with all 64 bits.
CREATE OR REPLACE FUNCTION {outbox}xxh3_mix16(acc bigint, bytes bytea, pos integer, secret bytea, secret_pos integer)
RETURNS bigint
LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
DECLARE
    a bigint := {index}xxh3_read64(bytes, pos) # {index}xxh3_read64(secret, secret_pos);
    b bigint := {index}xxh3_read64(bytes, pos + 8) # {index}xxh3_read64(secret, secret_pos + 8);
    mixed bigint := {index}xxh3_mul128_fold64(a, b);
BEGIN
    RETURN {index}xxh3_add64(acc, mixed);
END
$$;

CREATE OR REPLACE FUNCTION {outbox}xxh3_avalanche(hash bigint) RETURNS bigint
LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
DECLARE
    h bigint := {index}xxh3_mul64(hash # ((hash >> 37) & x'7FFFFFF'::bigint), x'165667919E3779F9'::bigint);
BEGIN
    RETURN h # ((h >> 32) & 4294967295);
END
$$;

CREATE OR REPLACE FUNCTION {outbox}xxh3_hash(record_key text) RETURNS bigint
LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE AS $$
DECLARE
    secret CONSTANT bytea := decode(
        'b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221'
        'b8084674f743248ee03590e6813a264c3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8'
        'a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364eac5ac8334d3ebc3c581a0fffa1363eb'
        '170ddd51b7f0da49d316552629d4689e2b16be587d47a1fc8ff8b8d17ad031ce45cb3a8f95160428afd7fbcabb4b407e',
        'hex');
    prime_1 CONSTANT bigint := x'9E3779B185EBCA87'::bigint;
    prime_2 CONSTANT bigint := x'C2B2AE3D27D4EB4F'::bigint;
    prime_3 CONSTANT bigint := x'165667B19E3779F9'::bigint;
    bytes   CONSTANT bytea := convert_to(record_key, 'UTF8');
    len     CONSTANT integer := length(bytes);
    h       bigint;
    a       bigint;
    b       bigint;
    swapped bytea;
    acc     bigint[];
    pos     integer;
    secret_pos integer;
BEGIN
    IF len NOT BETWEEN 1 AND 255 THEN
        RAISE EXCEPTION 'a record key has 1 to 255 bytes of UTF-8, this one has %', len
            USING HINT = 'Use a short stable name of what the event is about, such as order-42.';
    ELSIF len <= 3 THEN
        h := ((get_byte(bytes, 0) << 16) | (get_byte(bytes, len >> 1) << 24) | get_byte(bytes, len - 1) | (len << 8))
            ::bigint & 4294967295;
        h := h # x'87275A9B'::bigint; -- bytes 0 to 7 of the secret
        h := {index}xxh3_mul64(h # (h >> 33), prime_2);
        h := {index}xxh3_mul64(h # ((h >> 29) & x'7FFFFFFFF'::bigint), prime_3);
        h := h # ((h >> 32) & 4294967295);
    ELSIF len <= 8 THEN
        -- The last four bytes below the first four.
        h := 0;
        FOR i IN 0..3 LOOP
            h := h | (get_byte(bytes, len - 4 + i)::bigint << (8 * i)) | (get_byte(bytes, i)::bigint << (32 + 8 * i));
        END LOOP;
        h := h # x'C73AB174C5ECD5A2'::bigint; -- bytes 8 to 23 of the secret
        h := h # ((h << 49) | ((h >> 15) & x'1FFFFFFFFFFFF'::bigint))
               # ((h << 24) | ((h >> 40) & x'FFFFFF'::bigint));
        h := {index}xxh3_mul64(h, x'9FB21C651E98DF25'::bigint);
        h := {index}xxh3_mul64(h # (((h >> 35) & x'1FFFFFFF'::bigint) + len), x'9FB21C651E98DF25'::bigint);
        h := h # ((h >> 28) & x'FFFFFFFFF'::bigint);
    ELSIF len <= 16 THEN
        a := {index}xxh3_read64(bytes, 0) # x'6782737BEA4239B9'::bigint; -- bytes 24 to 39 of the secret
        b := {index}xxh3_read64(bytes, len - 8) # x'AF56BC3B0996523A'::bigint; -- bytes 40 to 55
        h := {index}xxh3_mul128_fold64(a, b);
        h := {index}xxh3_add64(h, b);
        swapped := int8send(a); -- big-endian
        a := {index}xxh3_read64(swapped, 0);
        h := {index}xxh3_add64(h, a);
        h := {index}xxh3_avalanche({index}xxh3_add64(h, len));
    ELSIF len <= 128 THEN
        h := {index}xxh3_mul64(len, prime_1);
        FOR i IN 0..(len - 1) / 32 LOOP
            h := {index}xxh3_mix16(h, bytes, 16 * i, secret, 32 * i);
            h := {index}xxh3_mix16(h, bytes, len - 16 * i - 16, secret, 32 * i + 16);
        END LOOP;
        h := {index}xxh3_avalanche(h);
    ELSIF len <= 240 THEN
        h := {index}xxh3_mul64(len, prime_1);
        FOR i IN 0..7 LOOP
            h := {index}xxh3_mix16(h, bytes, 16 * i, secret, 16 * i);
        END LOOP;
        h := {index}xxh3_avalanche(h);
        FOR i IN 8..len / 16 - 1 LOOP
            h := {index}xxh3_mix16(h, bytes, 16 * i, secret, 16 * (i - 8) + 3);
        END LOOP;
        h := {index}xxh3_avalanche({index}xxh3_mix16(h, bytes, len - 16, secret, 119));
    ELSE
        -- The long form. Up to 255 bytes it is three stripes of 64 and the last 64 bytes once more.
        acc := ARRAY[
            x'C2B2AE3D'::bigint, prime_1, prime_2, prime_3,
            x'85EBCA77C2B2AE63'::bigint, x'85EBCA77'::bigint, x'27D4EB2F165667C5'::bigint, x'9E3779B1'::bigint
        ];
        FOR stripe IN 0..3 LOOP
            pos := CASE stripe WHEN 3 THEN len - 64 ELSE 64 * stripe END;
            secret_pos := CASE stripe WHEN 3 THEN 121 ELSE 8 * stripe END;
            FOR lane IN 0..7 LOOP
                a := {index}xxh3_read64(bytes, pos + 8 * lane);
                b := a # {index}xxh3_read64(secret, secret_pos + 8 * lane);
                h := acc[(lane # 1) + 1];
                acc[(lane # 1) + 1] := {index}xxh3_add64(h, a);
                a := {index}xxh3_mul64(b & 4294967295, (b >> 32) & 4294967295);
                h := acc[lane + 1];
                acc[lane + 1] := {index}xxh3_add64(h, a);
            END LOOP;
        END LOOP;
        h := {index}xxh3_mul64(len, prime_1);
        FOR i IN 0..3 LOOP
            a := acc[2 * i + 1] # {index}xxh3_read64(secret, 11 + 16 * i);
            b := acc[2 * i + 2] # {index}xxh3_read64(secret, 19 + 16 * i);
            a := {index}xxh3_mul128_fold64(a, b);
            h := {index}xxh3_add64(h, a);
        END LOOP;
        h := {index}xxh3_avalanche(h);
    END IF;
    RETURN h;
END
$$;

-- The SET clause also restores the caller's path on return.
CREATE OR REPLACE FUNCTION {outbox}partition_in(record_key {outbox}text) RETURNS smallint
LANGUAGE plpgsql IMMUTABLE STRICT SET search_path = pg_catalog AS $$
BEGIN
    PERFORM set_config('search_path', (pg_identify_object('pg_type'::regclass, pg_typeof(record_key), 0)).schema, true);
    RETURN {index}xxh3_hash(record_key) & 255;
END
$$;

CREATE OR REPLACE FUNCTION {outbox}partition_of(record_key text) RETURNS smallint
LANGUAGE sql IMMUTABLE STRICT
RETURN {outbox}partition_in(record_key::{outbox}text);

-- Validates an event and writes its records. The rest of the migration's path stays, for triggers on the tables.
CREATE OR REPLACE FUNCTION {outbox}write_event(
    record_type {outbox}text, record_key text, payload bytea, content_type text, headers jsonb, event_id uuid,
    delay interval, expires_after interval, dedup_key text
) RETURNS integer
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
#variable_conflict use_variable
DECLARE
    path CONSTANT text := set_config('search_path',
        (pg_identify_object('pg_type'::regclass, pg_typeof(record_type), 0)).schema || ', ' || current_setting('search_path'),
        true);
    -- Rejects a key that is empty or too long.
    key_partition CONSTANT smallint := {index}xxh3_hash(coalesce(record_key, '')) & 255;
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
        INSERT INTO {index}dedup (dedup_key) VALUES (dedup_key) ON CONFLICT DO NOTHING;
        IF NOT FOUND THEN
            RETURN 0;
        END IF;
    END IF;

    INSERT INTO {index}record (
        event_id, partition_no, record_key, handler, record_type, content_type, payload, headers,
        status, next_attempt_at, expires_at, dedup_key
    )
    SELECT
        event_id, key_partition, record_key, listed.handler, record_type, content_type, payload, headers::text,
        CASE WHEN due_at IS NULL THEN 0 ELSE 4 END, due_at, deadline, CASE WHEN due_at IS NOT NULL THEN dedup_key END
    FROM {index}handler AS listed
    WHERE record_type LIKE replace(replace(listed.record_type, '_', '|_'), '*', '%') ESCAPE '|'
    GROUP BY listed.handler
    -- The members of a group run in the order of their ids, which must not depend on a locale.
    ORDER BY listed.handler COLLATE "C";

    GET DIAGNOSTICS scheduled = ROW_COUNT;
    IF scheduled = 0 THEN
        RAISE EXCEPTION 'no handler is listed for the record type "%"', record_type
            USING HINT = 'Start a process that handles it once: it lists its handlers in {index}handler.';
    END IF;
    RETURN scheduled;
END
$$;

-- Workers listen on a channel that is named after their settings `schema` and `table_prefix`.
CREATE OR REPLACE FUNCTION {outbox}wake_in(prefix {outbox}text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog AS $$
DECLARE
    path CONSTANT text := set_config('search_path', (pg_identify_object('pg_type'::regclass, pg_typeof(prefix), 0)).schema, true);
BEGIN
    PERFORM pg_notify('keylane_' || lpad(to_hex({index}xxh3_hash(current_schema() || '.' || prefix)), 16, '0'), '');
    -- If the migration had no `schema`, its workers have none either.
    IF '{outbox}' = '{index}' THEN
        PERFORM pg_notify('{channel}', '');
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION {outbox}wake() RETURNS void
LANGUAGE sql
RETURN {outbox}wake_in('{index}'::{outbox}text);

-- They run with the caller's privileges on the tables. This keeps the grants of version 6 sufficient.
GRANT EXECUTE ON FUNCTION {outbox}xxh3_hash, {outbox}partition_in, {outbox}write_event, {outbox}wake_in TO PUBLIC;

-- Schedules an event of any media type. Returns the number of records, or 0 if the dedup key exists.
CREATE OR REPLACE FUNCTION {outbox}schedule_raw(
    record_type   text,
    record_key    text,
    payload       bytea,
    content_type  text,
    headers       jsonb    DEFAULT NULL,
    event_id      uuid     DEFAULT NULL,
    delay         interval DEFAULT NULL,
    expires_after interval DEFAULT NULL,
    dedup_key     text     DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN {outbox}write_event($1::{outbox}text, $2, $3, $4, $5, $6, $7, $8, $9);

-- CREATE OR REPLACE keeps the privileges on a function, but not a SECURITY DEFINER that a DBA has added.
DO $$
DECLARE
    is_definer CONSTANT boolean := (
        SELECT prosecdef FROM pg_proc WHERE oid = to_regprocedure('{outbox}schedule(text, text, jsonb, jsonb, uuid)')
    );
BEGIN
    CREATE OR REPLACE FUNCTION {outbox}schedule(
        record_type text, record_key text, payload jsonb, headers jsonb DEFAULT NULL, event_id uuid DEFAULT gen_random_uuid()
    ) RETURNS integer
    LANGUAGE sql
    RETURN {outbox}write_event(
        record_type::{outbox}text, record_key, convert_to(payload::text, 'UTF8'), 'application/json', headers, event_id,
        NULL, NULL, NULL
    );
    IF is_definer THEN
        ALTER FUNCTION {outbox}schedule(text, text, jsonb, jsonb, uuid) SECURITY DEFINER;
    END IF;
END
$$;

-- jsonb cannot hold the escape of NUL, so a json payload that has one is stored as it is.
CREATE OR REPLACE FUNCTION {outbox}schedule(
    record_type {outbox}text, record_key {outbox}text, payload json, headers jsonb, event_id uuid DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN CASE
    WHEN strpos($3::text, chr(92) || 'u0000') > 0
        THEN {outbox}write_event($1, $2::text, convert_to($3::text, 'UTF8'), 'application/json', $4, $5, NULL, NULL, NULL)
    ELSE {outbox}schedule($1::text, $2::text, $3::jsonb, $4, $5)
END;

CREATE OR REPLACE FUNCTION {outbox}schedule(
    record_type {outbox}text, record_key text, payload json, headers json DEFAULT NULL, event_id uuid DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN CASE
    WHEN strpos($3::text, chr(92) || 'u0000') > 0
        THEN {outbox}write_event($1, $2, convert_to($3::text, 'UTF8'), 'application/json', $4::jsonb, $5, NULL, NULL, NULL)
    ELSE {outbox}schedule($1::text, $2, $3::jsonb, $4::jsonb, $5)
END;

CREATE OR REPLACE FUNCTION {outbox}schedule(
    record_type {outbox}text, record_key {outbox}text, payload jsonb, headers json, event_id uuid DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN {outbox}schedule($1::text, $2::text, $3, $4::jsonb, $5);

DO $$ BEGIN
    PERFORM set_config('search_path', saved, true) FROM current_setting('keylane.search_path') AS saved WHERE saved <> '';
END $$;

UPDATE {outbox}meta SET schema_version = 7 WHERE id = 1;
