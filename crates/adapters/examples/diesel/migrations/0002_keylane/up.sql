-- 0001_create_outbox
-- One statement, so it takes effect as a whole or not at all, in any client and within any transaction.
DO $migration$
DECLARE
    keylane_search_path CONSTANT text := current_setting('search_path');
BEGIN
-- The tables of one outbox. outbox_ stands for the schema and prefix, outbox_ for the prefix alone.

CREATE TABLE outbox_meta (
    id              smallint    PRIMARY KEY CHECK (id = 1),
    schema_version  bigint      NOT NULL,
    partition_count bigint      NOT NULL,
    partition_hash  text        NOT NULL,
    -- Moved on when an instance joins, drains, releases, leaves or is evicted: who polls sees it.
    cluster_changes bigint      NOT NULL DEFAULT 0,
    created_at      timestamptz NOT NULL DEFAULT clock_timestamp()
);
INSERT INTO outbox_meta (id, schema_version, partition_count, partition_hash) VALUES (1, 1, 256, 'xxh3_64');

-- id is the only order: drawn one by one (CACHE 1), so that it follows the order of inserts.
CREATE SEQUENCE outbox_record_id_seq AS bigint CACHE 1;
CREATE TABLE outbox_record (
    -- Its transaction gets its number before the id is drawn, in all cases: from that a reader can
    -- tell when no transaction that may still commit an id is open.
    id              bigint      PRIMARY KEY DEFAULT
                                CASE WHEN pg_current_xact_id() IS NOT NULL THEN nextval('outbox_record_id_seq') END,
    created_at      timestamptz NOT NULL DEFAULT clock_timestamp(),
    next_attempt_at timestamptz,
    completed_at    timestamptz,
    event_id        uuid        NOT NULL,
    attempts        integer     NOT NULL DEFAULT 0,
    partition_no    smallint    NOT NULL CHECK (partition_no BETWEEN 0 AND 255),
    status          smallint    NOT NULL DEFAULT 0 CHECK (status BETWEEN 0 AND 4),
    record_key      text        NOT NULL CHECK (octet_length(record_key) BETWEEN 1 AND 255),
    handler         text        NOT NULL,
    record_type     text        NOT NULL,
    content_type    text        NOT NULL DEFAULT 'application/json',
    payload         bytea       NOT NULL,
    headers         text,
    last_error      text
) WITH (
    autovacuum_vacuum_scale_factor = 0,
    autovacuum_vacuum_threshold = 10000,
    autovacuum_vacuum_cost_delay = 0
);
ALTER SEQUENCE outbox_record_id_seq OWNED BY outbox_record.id;
-- The only index that an insert pays for besides the primary key.
CREATE INDEX outbox_record_pending ON outbox_record (partition_no, id) WHERE status = 0;
CREATE INDEX outbox_record_delayed ON outbox_record (partition_no, next_attempt_at) WHERE status = 4;
CREATE INDEX outbox_record_held ON outbox_record (partition_no, record_key, handler) WHERE status = 3;
CREATE INDEX outbox_record_failed ON outbox_record (id) WHERE status = 2;
CREATE INDEX outbox_record_completed ON outbox_record (completed_at) WHERE status = 1;

CREATE TABLE outbox_archive (
    id           bigint      PRIMARY KEY,
    created_at   timestamptz NOT NULL,
    completed_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    event_id     uuid        NOT NULL,
    attempts     integer     NOT NULL,
    partition_no smallint    NOT NULL,
    record_key   text        NOT NULL,
    handler      text        NOT NULL,
    record_type  text        NOT NULL,
    content_type text        NOT NULL,
    payload      bytea       NOT NULL,
    headers      text
);
CREATE INDEX outbox_archive_completed ON outbox_archive (completed_at);

-- A row exists only while a lane stands still.
CREATE TABLE outbox_lane (
    partition_no smallint    NOT NULL,
    record_key   text        NOT NULL,
    handler      text        NOT NULL,
    reason       text        NOT NULL,
    record_id    bigint      NOT NULL,
    held         bigint      NOT NULL DEFAULT 0,
    since        timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (partition_no, record_key, handler)
);
CREATE INDEX outbox_lane_record ON outbox_lane (record_id);

CREATE TABLE outbox_instance (
    instance_id  text        PRIMARY KEY,
    name         text        NOT NULL,
    version      text        NOT NULL,
    state        text        NOT NULL,
    beat         bigint      NOT NULL DEFAULT 0,
    started_at   timestamptz NOT NULL DEFAULT clock_timestamp(),
    last_beat_at timestamptz NOT NULL DEFAULT clock_timestamp()
);

-- The fence: whoever writes an outcome moves its counter on in the same transaction.
CREATE TABLE outbox_fence (
    instance_id text   NOT NULL,
    slot        bigint NOT NULL,
    counter     bigint NOT NULL,
    PRIMARY KEY (instance_id, slot)
) WITH (fillfactor = 50);

CREATE TABLE outbox_partition (
    partition_no smallint    PRIMARY KEY,
    owner        text,
    generation   bigint      NOT NULL DEFAULT 0,
    claimed_at   timestamptz
) WITH (fillfactor = 50);
INSERT INTO outbox_partition (partition_no) SELECT generate_series(0, 255);

-- Which handler takes which record type; '*' is every type. Filled by handling processes at start.
CREATE TABLE outbox_handler (
    record_type text        NOT NULL,
    handler     text        NOT NULL,
    seen_at     timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (record_type, handler)
);

CREATE TABLE outbox_dedup (
    dedup_key  text        PRIMARY KEY,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp()
);
CREATE INDEX outbox_dedup_created ON outbox_dedup (created_at);

-- Default privileges may have granted what is new to the roles of an HTTP API, such as Supabase's.
DO $api_roles$
DECLARE
    api_role name;
BEGIN
    FOR api_role IN SELECT rolname FROM pg_roles
        WHERE rolname IN ('anon', 'authenticated', 'web_anon', 'anonymous') AND rolname <> current_user
    LOOP
        EXECUTE format('REVOKE ALL ON outbox_meta, outbox_record_id_seq, outbox_record, outbox_archive, outbox_lane, outbox_instance, outbox_fence, outbox_partition, outbox_handler, outbox_dedup FROM %I', api_role);
    END LOOP;
END $api_roles$;


PERFORM set_config('search_path', keylane_search_path, true);
END
$migration$;

-- 0002_schedule_from_sql
-- One statement, so it takes effect as a whole or not at all, in any client and within any transaction.
DO $migration$
DECLARE
    keylane_search_path CONSTANT text := current_setting('search_path');
BEGIN
IF (SELECT schema_version FROM outbox_meta) >= 2 THEN RETURN; END IF;
IF (SELECT schema_version FROM outbox_meta) <> 1 THEN RAISE 'migration 2 needs version 1 in outbox_meta'; END IF;
PERFORM set_config('search_path', concat_ws(', ', relnamespace::regnamespace, nullif(current_setting('search_path'), '')), true) FROM pg_class WHERE oid = 'outbox_meta'::regclass AND relnamespace::regnamespace::text <> coalesce(quote_ident(current_schema()), '');
-- Scheduling from SQL: triggers, scripts and services in other languages.
-- outbox_partition_of is the partition hash of the Rust side, xxh3_64 with seed 0. Words are
-- bigint taken as unsigned: bigint raises on overflow, so sums and products are put together from
-- parts that cannot. Helpers in SQL of one expression are inlined into their callers, as long as
-- their arguments are cheap: give them variables.

-- a + b mod 2^64. A sum of unlike signs cannot overflow; flipping the top bit of a makes them unlike.
CREATE OR REPLACE FUNCTION outbox_xxh3_add64(a bigint, b bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE
        WHEN (a # b) < 0 THEN a + b
        ELSE ((a # x'8000000000000000'::bigint) + b) # x'8000000000000000'::bigint
    END
$$;

-- a * b mod 2^64. The low halves are signed, (a << 32) >> 32, and carry into the high ones: each
-- product then fits into 62 bits and a sign.
CREATE OR REPLACE FUNCTION outbox_xxh3_mul64(a bigint, b bigint) RETURNS bigint
LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
DECLARE
    a_low bigint := (a << 32) >> 32;
    b_low bigint := (b << 32) >> 32;
    low   bigint := a_low * b_low;
    cross_sum bigint := ((a >> 32) + ((a >> 31) & 1)) * b_low + ((b >> 32) + ((b >> 31) & 1)) * a_low;
BEGIN
    RETURN (((low >> 32) + (cross_sum & 4294967295)) << 32) | (low & 4294967295);
END
$$;

-- The halves of the 128-bit product, xored. Limbs of 32 by 16 bits, digits of 16 bits: nothing
-- exceeds 50 bits.
CREATE OR REPLACE FUNCTION outbox_xxh3_mul128_fold64(a bigint, b bigint) RETURNS bigint
LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
DECLARE
    a0 bigint := a & 4294967295;
    a1 bigint := (a >> 32) & 4294967295;
    b0 bigint := b & 65535;
    b1 bigint := (b >> 16) & 65535;
    b2 bigint := (b >> 32) & 65535;
    b3 bigint := (b >> 48) & 65535;
    d0 bigint := a0 * b0;
    d1 bigint := (d0 >> 16) + a0 * b1;
    d2 bigint := (d1 >> 16) + a0 * b2 + a1 * b0;
    d3 bigint := (d2 >> 16) + a0 * b3 + a1 * b1;
    d4 bigint := (d3 >> 16) + a1 * b2;
    d5 bigint := (d4 >> 16) + a1 * b3;
BEGIN
    RETURN ((d0 # d4) & 65535) | (((d1 # d5) & 65535) << 16)
         | (((d2 # (d5 >> 16)) & 65535) << 32) | ((d3 # (d5 >> 32)) << 48);
END
$$;

-- The little-endian word of the 8 bytes from pos.
CREATE OR REPLACE FUNCTION outbox_xxh3_read64(bytes bytea, pos integer) RETURNS bigint
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT ((get_byte(bytes, pos) | (get_byte(bytes, pos + 1) << 8)
             | (get_byte(bytes, pos + 2) << 16) | (get_byte(bytes, pos + 3) << 24))::bigint & 4294967295)
         | ((get_byte(bytes, pos + 4) | (get_byte(bytes, pos + 5) << 8)
             | (get_byte(bytes, pos + 6) << 16) | (get_byte(bytes, pos + 7) << 24))::bigint << 32)
$$;

-- 16 bytes of the key with 16 bytes of the secret, added to acc.
CREATE OR REPLACE FUNCTION outbox_xxh3_mix16(acc bigint, bytes bytea, pos integer, secret bytea, secret_pos integer)
RETURNS bigint
LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
DECLARE
    a bigint := outbox_xxh3_read64(bytes, pos) # outbox_xxh3_read64(secret, secret_pos);
    b bigint := outbox_xxh3_read64(bytes, pos + 8) # outbox_xxh3_read64(secret, secret_pos + 8);
    mixed bigint := outbox_xxh3_mul128_fold64(a, b);
BEGIN
    RETURN outbox_xxh3_add64(acc, mixed);
END
$$;

-- `>>` keeps the sign: masks make it a shift of an unsigned word.
CREATE OR REPLACE FUNCTION outbox_xxh3_avalanche(hash bigint) RETURNS bigint
LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
DECLARE
    h bigint := outbox_xxh3_mul64(hash # ((hash >> 37) & x'7FFFFFF'::bigint), x'165667919E3779F9'::bigint);
BEGIN
    RETURN h # ((h >> 32) & 4294967295);
END
$$;

-- The partition of a record key: xxh3_64 of its UTF-8 bytes, mod 256. Where the seed would enter,
-- it is 0. search_path is kept so that the helpers are found wherever this is called from.
CREATE OR REPLACE FUNCTION outbox_partition_of(record_key text) RETURNS smallint
LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE SET search_path FROM CURRENT AS $$
DECLARE
    secret CONSTANT bytea := '\x'
        'b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221'
        'b8084674f743248ee03590e6813a264c3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8'
        'a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364eac5ac8334d3ebc3c581a0fffa1363eb'
        '170ddd51b7f0da49d316552629d4689e2b16be587d47a1fc8ff8b8d17ad031ce45cb3a8f95160428afd7fbcabb4b407e';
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
        h := outbox_xxh3_mul64(h # (h >> 33), prime_2);
        h := outbox_xxh3_mul64(h # ((h >> 29) & x'7FFFFFFFF'::bigint), prime_3);
        h := h # (h >> 32);
    ELSIF len <= 8 THEN
        -- The last four bytes below the first four.
        h := 0;
        FOR i IN 0..3 LOOP
            h := h | (get_byte(bytes, len - 4 + i)::bigint << (8 * i)) | (get_byte(bytes, i)::bigint << (32 + 8 * i));
        END LOOP;
        h := h # x'C73AB174C5ECD5A2'::bigint; -- bytes 8 to 23 of the secret
        h := h # ((h << 49) | ((h >> 15) & x'1FFFFFFFFFFFF'::bigint))
               # ((h << 24) | ((h >> 40) & x'FFFFFF'::bigint));
        h := outbox_xxh3_mul64(h, x'9FB21C651E98DF25'::bigint);
        h := outbox_xxh3_mul64(h # (((h >> 35) & x'1FFFFFFF'::bigint) + len), x'9FB21C651E98DF25'::bigint);
        h := h # (h >> 28);
    ELSIF len <= 16 THEN
        a := outbox_xxh3_read64(bytes, 0) # x'6782737BEA4239B9'::bigint; -- bytes 24 to 39 of the secret
        b := outbox_xxh3_read64(bytes, len - 8) # x'AF56BC3B0996523A'::bigint; -- bytes 40 to 55
        h := outbox_xxh3_mul128_fold64(a, b);
        h := outbox_xxh3_add64(h, b);
        swapped := int8send(a); -- big-endian
        a := outbox_xxh3_read64(swapped, 0);
        h := outbox_xxh3_add64(h, a);
        h := outbox_xxh3_avalanche(outbox_xxh3_add64(h, len));
    ELSIF len <= 128 THEN
        h := outbox_xxh3_mul64(len, prime_1);
        FOR i IN 0..(len - 1) / 32 LOOP
            h := outbox_xxh3_mix16(h, bytes, 16 * i, secret, 32 * i);
            h := outbox_xxh3_mix16(h, bytes, len - 16 * i - 16, secret, 32 * i + 16);
        END LOOP;
        h := outbox_xxh3_avalanche(h);
    ELSIF len <= 240 THEN
        h := outbox_xxh3_mul64(len, prime_1);
        FOR i IN 0..7 LOOP
            h := outbox_xxh3_mix16(h, bytes, 16 * i, secret, 16 * i);
        END LOOP;
        h := outbox_xxh3_avalanche(h);
        FOR i IN 8..len / 16 - 1 LOOP
            h := outbox_xxh3_mix16(h, bytes, 16 * i, secret, 16 * (i - 8) + 3);
        END LOOP;
        h := outbox_xxh3_avalanche(outbox_xxh3_mix16(h, bytes, len - 16, secret, 119));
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
                a := outbox_xxh3_read64(bytes, pos + 8 * lane);
                b := a # outbox_xxh3_read64(secret, secret_pos + 8 * lane);
                h := acc[(lane # 1) + 1];
                acc[(lane # 1) + 1] := outbox_xxh3_add64(h, a);
                a := outbox_xxh3_mul64(b & 4294967295, (b >> 32) & 4294967295);
                h := acc[lane + 1];
                acc[lane + 1] := outbox_xxh3_add64(h, a);
            END LOOP;
        END LOOP;
        h := outbox_xxh3_mul64(len, prime_1);
        FOR i IN 0..3 LOOP
            a := acc[2 * i + 1] # outbox_xxh3_read64(secret, 11 + 16 * i);
            b := acc[2 * i + 2] # outbox_xxh3_read64(secret, 19 + 16 * i);
            a := outbox_xxh3_mul128_fold64(a, b);
            h := outbox_xxh3_add64(h, a);
        END LOOP;
        h := outbox_xxh3_avalanche(h);
    END IF;
    RETURN (h & 255)::smallint;
END
$$;

-- Schedules an event in the caller's transaction: one record for each handler listed for its type
-- or for '*'. Returns how many. Parameters are qualified where columns have the same names.
CREATE OR REPLACE FUNCTION outbox_schedule(
    record_type text,
    record_key  text,
    payload     jsonb,
    headers     jsonb DEFAULT NULL,
    event_id    uuid  DEFAULT gen_random_uuid()
) RETURNS integer
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    -- Refuses a key that is empty or too long.
    key_partition CONSTANT smallint := outbox_partition_of(coalesce(record_key, ''));
    scheduled     integer;
BEGIN
    IF octet_length(convert_to(coalesce(record_type, ''), 'UTF8')) NOT BETWEEN 1 AND 128 THEN
        RAISE EXCEPTION 'a record type has 1 to 128 bytes'
            USING HINT = 'Use the name that its handlers are registered for, such as order.placed.';
    END IF;
    -- Workers read headers as a map of texts: anything else would stop them at every fetch.
    IF jsonb_typeof(headers) <> 'object' OR jsonb_path_exists(headers, 'strict $.* ? (@.type() <> "string")') THEN
        RAISE EXCEPTION 'headers are a JSON object of strings'
            USING HINT = 'Such as jsonb_build_object(''trace_id'', ''4bf92f35''), or NULL for none.';
    END IF;

    INSERT INTO outbox_record (event_id, partition_no, record_key, handler, record_type, payload, headers)
    SELECT
        outbox_schedule.event_id, key_partition, outbox_schedule.record_key, listed.handler,
        outbox_schedule.record_type, convert_to(outbox_schedule.payload::text, 'UTF8'), outbox_schedule.headers::text
    FROM outbox_handler AS listed
    WHERE listed.record_type IN (outbox_schedule.record_type, '*')
    GROUP BY listed.handler
    ORDER BY listed.handler;

    GET DIAGNOSTICS scheduled = ROW_COUNT;
    IF scheduled = 0 THEN
        RAISE EXCEPTION 'no handler is listed for the record type "%"', record_type
            USING HINT = 'Start a process that handles it once: it lists its handlers in outbox_handler.';
    END IF;
    RETURN scheduled;
END
$$;

UPDATE outbox_meta SET schema_version = 2 WHERE id = 1;
PERFORM set_config('search_path', keylane_search_path, true);
END
$migration$;

-- 0003_steps_and_starts
-- One statement, so it takes effect as a whole or not at all, in any client and within any transaction.
DO $migration$
DECLARE
    keylane_search_path CONSTANT text := current_setting('search_path');
BEGIN
IF (SELECT schema_version FROM outbox_meta) >= 3 THEN RETURN; END IF;
IF (SELECT schema_version FROM outbox_meta) <> 2 THEN RAISE 'migration 3 needs version 2 in outbox_meta'; END IF;
PERFORM set_config('search_path', concat_ws(', ', relnamespace::regnamespace, nullif(current_setting('search_path'), '')), true) FROM pg_class WHERE oid = 'outbox_meta'::regclass AND relnamespace::regnamespace::text <> coalesce(quote_ident(current_schema()), '');
-- A lane with many held records is released in steps, and calls in partitions whose owners crash are written
-- down. The new index reads all held records once; writes to the table wait meanwhile.

-- How far the held records of a lane are pending again, while its reason is `releasing`.
ALTER TABLE outbox_lane ADD COLUMN released_to bigint NOT NULL DEFAULT 0;

-- In the order in which they are released.
DROP INDEX outbox_record_held;
CREATE INDEX outbox_record_held ON outbox_record (partition_no, record_key, handler, id) WHERE status = 3;

-- Owners that were declared dead without a word since an owner last found the partition calm.
ALTER TABLE outbox_partition ADD COLUMN crashes integer NOT NULL DEFAULT 0;

-- Calls that have begun in partitions with crashes; a row goes when its call has ended.
CREATE TABLE outbox_start (
    record_id    bigint   PRIMARY KEY,
    partition_no smallint NOT NULL,
    -- Who has begun it; nobody once that instance was declared dead.
    instance_id  text,
    -- How many of those who began it crashed before it ended.
    crashes      integer  NOT NULL DEFAULT 0
);
CREATE INDEX outbox_start_partition ON outbox_start (partition_no);
CREATE INDEX outbox_start_instance ON outbox_start (instance_id);

-- The dedup key of a record that is not due yet, to be free if that is cancelled.
ALTER TABLE outbox_record ADD COLUMN dedup_key text;
-- By which those of an event are found that are not due yet.
CREATE INDEX outbox_record_delayed_key ON outbox_record (partition_no, record_key) WHERE status = 4;

-- After this the handler is not called any more; most records have none.
ALTER TABLE outbox_record ADD COLUMN expires_at timestamptz;

UPDATE outbox_meta SET schema_version = 3 WHERE id = 1;

-- Default privileges may have granted what is new to the roles of an HTTP API, such as Supabase's.
DO $api_roles$
DECLARE
    api_role name;
BEGIN
    FOR api_role IN SELECT rolname FROM pg_roles
        WHERE rolname IN ('anon', 'authenticated', 'web_anon', 'anonymous') AND rolname <> current_user
    LOOP
        EXECUTE format('REVOKE ALL ON outbox_start FROM %I', api_role);
    END LOOP;
END $api_roles$;


PERFORM set_config('search_path', keylane_search_path, true);
END
$migration$;

-- 0004_calls_and_dead_letters
-- One statement, so it takes effect as a whole or not at all, in any client and within any transaction.
DO $migration$
DECLARE
    keylane_search_path CONSTANT text := current_setting('search_path');
BEGIN
IF (SELECT schema_version FROM outbox_meta) >= 4 THEN RETURN; END IF;
IF (SELECT schema_version FROM outbox_meta) <> 3 THEN RAISE 'migration 4 needs version 3 in outbox_meta'; END IF;
PERFORM set_config('search_path', concat_ws(', ', relnamespace::regnamespace, nullif(current_setting('search_path'), '')), true) FROM pg_class WHERE oid = 'outbox_meta'::regclass AND relnamespace::regnamespace::text <> coalesce(quote_ident(current_schema()), '');
-- Records that have failed for good, of routes and handlers that keep dead letters here; they stay until somebody
-- schedules them again or deletes them.
CREATE TABLE outbox_dead_letter (
    id           bigint      PRIMARY KEY,
    created_at   timestamptz NOT NULL,
    failed_at    timestamptz NOT NULL DEFAULT clock_timestamp(),
    event_id     uuid        NOT NULL,
    partition_no smallint    NOT NULL,
    record_key   text        NOT NULL,
    handler      text        NOT NULL,
    record_type  text        NOT NULL,
    content_type text        NOT NULL,
    payload      bytea       NOT NULL,
    headers      text,
    attempts     integer     NOT NULL,
    target       text        NOT NULL,
    error        text        NOT NULL,
    error_class  text,
    error_kind   text        NOT NULL
);

-- As before, and also for handlers that are listed for a pattern, in which `*` stands for any text.
CREATE OR REPLACE FUNCTION outbox_schedule(
    record_type text,
    record_key  text,
    payload     jsonb,
    headers     jsonb DEFAULT NULL,
    event_id    uuid  DEFAULT gen_random_uuid()
) RETURNS integer
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    -- Refuses a key that is empty or too long.
    key_partition CONSTANT smallint := outbox_partition_of(coalesce(record_key, ''));
    scheduled     integer;
BEGIN
    IF octet_length(convert_to(coalesce(record_type, ''), 'UTF8')) NOT BETWEEN 1 AND 128 THEN
        RAISE EXCEPTION 'a record type has 1 to 128 bytes'
            USING HINT = 'Use the name that its handlers are registered for, such as order.placed.';
    END IF;
    -- Workers read headers as a map of texts: anything else would stop them at every fetch.
    IF jsonb_typeof(headers) <> 'object' OR jsonb_path_exists(headers, 'strict $.* ? (@.type() <> "string")') THEN
        RAISE EXCEPTION 'headers are a JSON object of strings'
            USING HINT = 'Such as jsonb_build_object(''trace_id'', ''4bf92f35''), or NULL for none.';
    END IF;

    INSERT INTO outbox_record (event_id, partition_no, record_key, handler, record_type, payload, headers)
    SELECT
        outbox_schedule.event_id, key_partition, outbox_schedule.record_key, listed.handler,
        outbox_schedule.record_type, convert_to(outbox_schedule.payload::text, 'UTF8'), outbox_schedule.headers::text
    FROM outbox_handler AS listed
    WHERE outbox_schedule.record_type LIKE replace(replace(listed.record_type, '_', '|_'), '*', '%') ESCAPE '|'
    GROUP BY listed.handler
    ORDER BY listed.handler;

    GET DIAGNOSTICS scheduled = ROW_COUNT;
    IF scheduled = 0 THEN
        RAISE EXCEPTION 'no handler is listed for the record type "%"', record_type
            USING HINT = 'Start a process that handles it once: it lists its handlers in outbox_handler.';
    END IF;
    RETURN scheduled;
END
$$;

UPDATE outbox_meta SET schema_version = 4 WHERE id = 1;

-- Default privileges may have granted what is new to the roles of an HTTP API, such as Supabase's.
DO $api_roles$
DECLARE
    api_role name;
BEGIN
    FOR api_role IN SELECT rolname FROM pg_roles
        WHERE rolname IN ('anon', 'authenticated', 'web_anon', 'anonymous') AND rolname <> current_user
    LOOP
        EXECUTE format('REVOKE ALL ON outbox_dead_letter FROM %I', api_role);
    END LOOP;
END $api_roles$;


PERFORM set_config('search_path', keylane_search_path, true);
END
$migration$;

-- 0005_claimed_mode
-- One statement, so it takes effect as a whole or not at all, in any client and within any transaction.
DO $migration$
DECLARE
    keylane_search_path CONSTANT text := current_setting('search_path');
BEGIN
IF (SELECT schema_version FROM outbox_meta) >= 5 THEN RETURN; END IF;
IF (SELECT schema_version FROM outbox_meta) <> 4 THEN RAISE 'migration 5 needs version 4 in outbox_meta'; END IF;
PERFORM set_config('search_path', concat_ws(', ', relnamespace::regnamespace, nullif(current_setting('search_path'), '')), true) FROM pg_class WHERE oid = 'outbox_meta'::regclass AND relnamespace::regnamespace::text <> coalesce(quote_ident(current_schema()), '');
-- Claimed mode: records without order, each claimed for the length of a lease. A claimed record is delayed until its
-- lease ends and has an owner, so the indexes stay as they are. The other mode leaves the new columns null.

-- How the records are delivered: 'partitioned' or 'claimed'.
ALTER TABLE outbox_meta ADD COLUMN mode text NOT NULL DEFAULT 'partitioned';

-- Who has claimed it; next_attempt_at is then the end of the lease.
ALTER TABLE outbox_record ADD COLUMN lock_owner text;
-- Grows with each claim: an outcome that names an older one is refused.
ALTER TABLE outbox_record ADD COLUMN lock_token bigint;
-- How many claims in a row have ended because their leases ran out, as they do when a process crashes.
ALTER TABLE outbox_record ADD COLUMN lock_crashes bigint;

UPDATE outbox_meta SET schema_version = 5 WHERE id = 1;
PERFORM set_config('search_path', keylane_search_path, true);
END
$migration$;

-- 0006_production
-- One statement, so it takes effect as a whole or not at all, in any client and within any transaction.
DO $migration$
DECLARE
    keylane_search_path CONSTANT text := current_setting('search_path');
BEGIN
IF (SELECT schema_version FROM outbox_meta) >= 6 THEN RETURN; END IF;
IF (SELECT schema_version FROM outbox_meta) <> 5 THEN RAISE 'migration 6 needs version 5 in outbox_meta'; END IF;
PERFORM set_config('search_path', concat_ws(', ', relnamespace::regnamespace, nullif(current_setting('search_path'), '')), true) FROM pg_class WHERE oid = 'outbox_meta'::regclass AND relnamespace::regnamespace::text <> coalesce(quote_ident(current_schema()), '');
-- Version 6 only adds, so builds of version 5 keep running during a rollout.

-- The new id of a renamed handler, which inherits this route when the former id is retired.
ALTER TABLE outbox_handler ADD COLUMN successor text;

-- Scheduling from SQL. CREATE OR REPLACE keeps the privileges on the function.
CREATE OR REPLACE FUNCTION outbox_schedule(
    record_type text,
    record_key  text,
    payload     jsonb,
    headers     jsonb DEFAULT NULL,
    event_id    uuid  DEFAULT gen_random_uuid()
) RETURNS integer
LANGUAGE plpgsql AS $$
DECLARE
    -- Refuses a key that is empty or too long.
    key_partition CONSTANT smallint := outbox_partition_of(coalesce(record_key, ''));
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

    INSERT INTO outbox_record (event_id, partition_no, record_key, handler, record_type, payload, headers)
    SELECT
        outbox_schedule.event_id, key_partition, outbox_schedule.record_key, listed.handler,
        outbox_schedule.record_type, convert_to(outbox_schedule.payload::text, 'UTF8'), outbox_schedule.headers::text
    FROM outbox_handler AS listed
    WHERE outbox_schedule.record_type LIKE replace(replace(listed.record_type, '_', '|_'), '*', '%') ESCAPE '|'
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

-- json has no implicit cast to jsonb, so it needs overloads, and those would make every call with an untyped literal or
-- parameter ambiguous. Function resolution prefers text to a domain over text. The domain therefore ranks the
-- overloads: jsonb first, then json, then the mixed forms.
DO $$ BEGIN
    CREATE DOMAIN outbox_text AS text;
EXCEPTION WHEN duplicate_object THEN NULL;
END $$;

CREATE OR REPLACE FUNCTION outbox_schedule(
    record_type outbox_text, record_key text, payload json, headers json DEFAULT NULL, event_id uuid DEFAULT NULL
) RETURNS integer
LANGUAGE sql AS $$ SELECT outbox_schedule($1::text, $2::text, $3::jsonb, $4::jsonb, $5) $$;

CREATE OR REPLACE FUNCTION outbox_schedule(
    record_type outbox_text, record_key outbox_text, payload json, headers jsonb, event_id uuid DEFAULT NULL
) RETURNS integer
LANGUAGE sql AS $$ SELECT outbox_schedule($1::text, $2::text, $3::jsonb, $4::jsonb, $5) $$;

CREATE OR REPLACE FUNCTION outbox_schedule(
    record_type outbox_text, record_key outbox_text, payload jsonb, headers json, event_id uuid DEFAULT NULL
) RETURNS integer
LANGUAGE sql AS $$ SELECT outbox_schedule($1::text, $2::text, $3::jsonb, $4::jsonb, $5) $$;

-- Wakes idle workers. Call it after the commit: transactions that notify commit one at a time.
CREATE OR REPLACE FUNCTION outbox_wake() RETURNS void
LANGUAGE sql AS $$ SELECT pg_catalog.pg_notify('keylane_30595c5aea92f1ff', '') $$;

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
        'outbox_partition_of(text)',
        'outbox_schedule(text, text, jsonb, jsonb, uuid)',
        'outbox_schedule(outbox_text, text, json, json, uuid)',
        'outbox_schedule(outbox_text, outbox_text, json, jsonb, uuid)',
        'outbox_schedule(outbox_text, outbox_text, jsonb, json, uuid)'
    ] LOOP
        EXECUTE format('ALTER FUNCTION %s SET search_path = %s', signature, path);
    END LOOP;
END
$$;
ALTER FUNCTION outbox_partition_of(text) SET standard_conforming_strings = on;

-- Record ids repeat after a TRUNCATE, so a dead letter is recognized by its event.
CREATE INDEX outbox_dead_letter_event ON outbox_dead_letter (event_id);

-- A record that is newer than this has only inherited the id, and not the crashes.
ALTER TABLE outbox_start ADD COLUMN tracked_at timestamptz;

-- The ids of paused handlers, separated by spaces.
ALTER TABLE outbox_meta ADD COLUMN paused text;

-- The handlers of a worker and their recent calls, as JSON.
ALTER TABLE outbox_instance ADD COLUMN report text;
ALTER TABLE outbox_instance ADD COLUMN reported_at timestamptz;

-- The key of the session lock by which peers notice a crash early.
ALTER TABLE outbox_instance ADD COLUMN session_lock bigint NOT NULL DEFAULT 0;

UPDATE outbox_meta SET schema_version = 6 WHERE id = 1;
PERFORM set_config('search_path', keylane_search_path, true);
END
$migration$;

-- 0007_raw_events
-- One statement, so it takes effect as a whole or not at all, in any client and within any transaction.
DO $migration$
DECLARE
    keylane_search_path CONSTANT text := current_setting('search_path');
BEGIN
IF (SELECT schema_version FROM outbox_meta) >= 7 THEN RETURN; END IF;
IF (SELECT schema_version FROM outbox_meta) <> 6 THEN RAISE 'migration 7 needs version 6 in outbox_meta'; END IF;
PERFORM set_config('search_path', concat_ws(', ', relnamespace::regnamespace, nullif(current_setting('search_path'), '')), true) FROM pg_class WHERE oid = 'outbox_meta'::regclass AND relnamespace::regnamespace::text <> coalesce(quote_ident(current_schema()), '');
-- Version 7 changes only routines, so builds of version 6 keep running, and workers do not need it.
--
-- No routine stores the name of its schema. Those that clients call have SQL-standard bodies, which refer to other
-- objects by OID. They pass the domain outbox_text to a PL/pgSQL function, which finds its schema by that type.

-- The outbox may be in a later schema of the search path, while new functions go into the first. The change lasts
-- for the migration's transaction.
DO $$ BEGIN
    PERFORM set_config('keylane.search_path', current_setting('search_path'), true);
    PERFORM set_config('search_path', string_agg(quote_ident(name), ', '), true)
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace,
        unnest(nspname || array_remove(current_schemas(false), nspname) || 'pg_temp'::name) AS name
    WHERE pg_class.oid = 'outbox_meta'::regclass;
END $$;

-- Version 6 has made it in the first schema of its path.
DO $$ BEGIN
    CREATE DOMAIN outbox_text AS text;
EXCEPTION WHEN duplicate_object THEN NULL;
END $$;

-- The hash of version 2, without schema names and with all 64 bits.
CREATE OR REPLACE FUNCTION outbox_xxh3_mix16(acc bigint, bytes bytea, pos integer, secret bytea, secret_pos integer)
RETURNS bigint
LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
DECLARE
    a bigint := outbox_xxh3_read64(bytes, pos) # outbox_xxh3_read64(secret, secret_pos);
    b bigint := outbox_xxh3_read64(bytes, pos + 8) # outbox_xxh3_read64(secret, secret_pos + 8);
    mixed bigint := outbox_xxh3_mul128_fold64(a, b);
BEGIN
    RETURN outbox_xxh3_add64(acc, mixed);
END
$$;

CREATE OR REPLACE FUNCTION outbox_xxh3_avalanche(hash bigint) RETURNS bigint
LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
DECLARE
    h bigint := outbox_xxh3_mul64(hash # ((hash >> 37) & x'7FFFFFF'::bigint), x'165667919E3779F9'::bigint);
BEGIN
    RETURN h # ((h >> 32) & 4294967295);
END
$$;

CREATE OR REPLACE FUNCTION outbox_xxh3_hash(record_key text) RETURNS bigint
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
        h := outbox_xxh3_mul64(h # (h >> 33), prime_2);
        h := outbox_xxh3_mul64(h # ((h >> 29) & x'7FFFFFFFF'::bigint), prime_3);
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
        h := outbox_xxh3_mul64(h, x'9FB21C651E98DF25'::bigint);
        h := outbox_xxh3_mul64(h # (((h >> 35) & x'1FFFFFFF'::bigint) + len), x'9FB21C651E98DF25'::bigint);
        h := h # ((h >> 28) & x'FFFFFFFFF'::bigint);
    ELSIF len <= 16 THEN
        a := outbox_xxh3_read64(bytes, 0) # x'6782737BEA4239B9'::bigint; -- bytes 24 to 39 of the secret
        b := outbox_xxh3_read64(bytes, len - 8) # x'AF56BC3B0996523A'::bigint; -- bytes 40 to 55
        h := outbox_xxh3_mul128_fold64(a, b);
        h := outbox_xxh3_add64(h, b);
        swapped := int8send(a); -- big-endian
        a := outbox_xxh3_read64(swapped, 0);
        h := outbox_xxh3_add64(h, a);
        h := outbox_xxh3_avalanche(outbox_xxh3_add64(h, len));
    ELSIF len <= 128 THEN
        h := outbox_xxh3_mul64(len, prime_1);
        FOR i IN 0..(len - 1) / 32 LOOP
            h := outbox_xxh3_mix16(h, bytes, 16 * i, secret, 32 * i);
            h := outbox_xxh3_mix16(h, bytes, len - 16 * i - 16, secret, 32 * i + 16);
        END LOOP;
        h := outbox_xxh3_avalanche(h);
    ELSIF len <= 240 THEN
        h := outbox_xxh3_mul64(len, prime_1);
        FOR i IN 0..7 LOOP
            h := outbox_xxh3_mix16(h, bytes, 16 * i, secret, 16 * i);
        END LOOP;
        h := outbox_xxh3_avalanche(h);
        FOR i IN 8..len / 16 - 1 LOOP
            h := outbox_xxh3_mix16(h, bytes, 16 * i, secret, 16 * (i - 8) + 3);
        END LOOP;
        h := outbox_xxh3_avalanche(outbox_xxh3_mix16(h, bytes, len - 16, secret, 119));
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
                a := outbox_xxh3_read64(bytes, pos + 8 * lane);
                b := a # outbox_xxh3_read64(secret, secret_pos + 8 * lane);
                h := acc[(lane # 1) + 1];
                acc[(lane # 1) + 1] := outbox_xxh3_add64(h, a);
                a := outbox_xxh3_mul64(b & 4294967295, (b >> 32) & 4294967295);
                h := acc[lane + 1];
                acc[lane + 1] := outbox_xxh3_add64(h, a);
            END LOOP;
        END LOOP;
        h := outbox_xxh3_mul64(len, prime_1);
        FOR i IN 0..3 LOOP
            a := acc[2 * i + 1] # outbox_xxh3_read64(secret, 11 + 16 * i);
            b := acc[2 * i + 2] # outbox_xxh3_read64(secret, 19 + 16 * i);
            a := outbox_xxh3_mul128_fold64(a, b);
            h := outbox_xxh3_add64(h, a);
        END LOOP;
        h := outbox_xxh3_avalanche(h);
    END IF;
    RETURN h;
END
$$;

-- The SET clause also restores the caller's path on return.
CREATE OR REPLACE FUNCTION outbox_partition_in(record_key outbox_text) RETURNS smallint
LANGUAGE plpgsql IMMUTABLE STRICT SET search_path = pg_catalog AS $$
BEGIN
    PERFORM set_config('search_path', (pg_identify_object('pg_type'::regclass, pg_typeof(record_key), 0)).schema, true);
    RETURN outbox_xxh3_hash(record_key) & 255;
END
$$;

CREATE OR REPLACE FUNCTION outbox_partition_of(record_key text) RETURNS smallint
LANGUAGE sql IMMUTABLE STRICT
RETURN outbox_partition_in(record_key::outbox_text);

-- Validates an event and writes its records. The rest of the migration's path stays, for triggers on the tables.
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
        INSERT INTO outbox_dedup (dedup_key) VALUES (dedup_key) ON CONFLICT DO NOTHING;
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

-- Workers listen on a channel that is named after their settings `schema` and `table_prefix`.
CREATE OR REPLACE FUNCTION outbox_wake_in(prefix outbox_text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog AS $$
DECLARE
    path CONSTANT text := set_config('search_path', (pg_identify_object('pg_type'::regclass, pg_typeof(prefix), 0)).schema, true);
BEGIN
    PERFORM pg_notify('keylane_' || lpad(to_hex(outbox_xxh3_hash(current_schema() || '.' || prefix)), 16, '0'), '');
    -- If the migration had no `schema`, its workers have none either.
    IF 'outbox_' = 'outbox_' THEN
        PERFORM pg_notify('keylane_30595c5aea92f1ff', '');
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION outbox_wake() RETURNS void
LANGUAGE sql
RETURN outbox_wake_in('outbox_'::outbox_text);

-- They run with the caller's privileges on the tables. This keeps the grants of version 6 sufficient.
GRANT EXECUTE ON FUNCTION outbox_xxh3_hash, outbox_partition_in, outbox_write_event, outbox_wake_in TO PUBLIC;

-- Schedules an event of any media type. Returns the number of records, or 0 if the dedup key exists.
CREATE OR REPLACE FUNCTION outbox_schedule_raw(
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
RETURN outbox_write_event($1::outbox_text, $2, $3, $4, $5, $6, $7, $8, $9);

-- CREATE OR REPLACE keeps the privileges on a function, but not a SECURITY DEFINER that a DBA has added.
DO $$
DECLARE
    is_definer CONSTANT boolean := (
        SELECT prosecdef FROM pg_proc WHERE oid = to_regprocedure('outbox_schedule(text, text, jsonb, jsonb, uuid)')
    );
BEGIN
    CREATE OR REPLACE FUNCTION outbox_schedule(
        record_type text, record_key text, payload jsonb, headers jsonb DEFAULT NULL, event_id uuid DEFAULT gen_random_uuid()
    ) RETURNS integer
    LANGUAGE sql
    RETURN outbox_write_event(
        record_type::outbox_text, record_key, convert_to(payload::text, 'UTF8'), 'application/json', headers, event_id,
        NULL, NULL, NULL
    );
    IF is_definer THEN
        ALTER FUNCTION outbox_schedule(text, text, jsonb, jsonb, uuid) SECURITY DEFINER;
    END IF;
END
$$;

-- jsonb cannot hold the escape of NUL, so a json payload that has one is stored as it is.
CREATE OR REPLACE FUNCTION outbox_schedule(
    record_type outbox_text, record_key outbox_text, payload json, headers jsonb, event_id uuid DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN CASE
    WHEN strpos($3::text, chr(92) || 'u0000') > 0
        THEN outbox_write_event($1, $2::text, convert_to($3::text, 'UTF8'), 'application/json', $4, $5, NULL, NULL, NULL)
    ELSE outbox_schedule($1::text, $2::text, $3::jsonb, $4, $5)
END;

CREATE OR REPLACE FUNCTION outbox_schedule(
    record_type outbox_text, record_key text, payload json, headers json DEFAULT NULL, event_id uuid DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN CASE
    WHEN strpos($3::text, chr(92) || 'u0000') > 0
        THEN outbox_write_event($1, $2, convert_to($3::text, 'UTF8'), 'application/json', $4::jsonb, $5, NULL, NULL, NULL)
    ELSE outbox_schedule($1::text, $2, $3::jsonb, $4::jsonb, $5)
END;

CREATE OR REPLACE FUNCTION outbox_schedule(
    record_type outbox_text, record_key outbox_text, payload jsonb, headers json, event_id uuid DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN outbox_schedule($1::text, $2::text, $3, $4::jsonb, $5);

DO $$ BEGIN
    PERFORM set_config('search_path', saved, true) FROM current_setting('keylane.search_path') AS saved WHERE saved <> '';
END $$;

UPDATE outbox_meta SET schema_version = 7 WHERE id = 1;
PERFORM set_config('search_path', keylane_search_path, true);
END
$migration$;

-- The tables of one inbox. inbox_ stands for the schema and prefix, inbox_ for the prefix alone.

CREATE TABLE IF NOT EXISTS inbox_meta (
    id              smallint    PRIMARY KEY CHECK (id = 1),
    schema_version  bigint      NOT NULL,
    created_at      timestamptz NOT NULL DEFAULT clock_timestamp()
);

CREATE TABLE IF NOT EXISTS inbox_message (
    consumer_group  text        COLLATE "C" NOT NULL CHECK (octet_length(consumer_group) BETWEEN 1 AND 100),
    event_id        text        COLLATE "C" NOT NULL CHECK (octet_length(event_id) BETWEEN 1 AND 255),
    status          text        NOT NULL CHECK (status IN ('PROCESSING', 'SUCCESS', 'FAILED')),
    attempts        integer     NOT NULL,
    -- Tells one taking of the message from the next.
    token           text        NOT NULL,
    owner           text        NOT NULL,
    -- Until when a message in PROCESSING is its owner's.
    lease_until     timestamptz,
    cost_ms         bigint,
    error           text,
    received_at     timestamptz NOT NULL,
    finished_at     timestamptz,
    PRIMARY KEY (event_id, consumer_group)
);
-- For the purge, and for what was finished lately. Only what is not finished has a lease.
CREATE INDEX IF NOT EXISTS inbox_message_finished ON inbox_message (status, finished_at, lease_until);

INSERT INTO inbox_meta (id, schema_version) VALUES (1, 1) ON CONFLICT DO NOTHING;

-- Revokes what default privileges have granted to the roles of an HTTP API, such as Supabase's. After the first time, a role keeps
-- its privileges if they are exactly those of a user of these tables, which no blanket grant gives.
DO $api_roles$
DECLARE
    granted record;
    is_first CONSTANT boolean := (SELECT count(*) FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid WHERE indrelid = 'inbox_meta'::regclass AND relname = 'inbox_api_roles_revoked') = 0;
BEGIN
    IF is_first THEN
        -- The index only marks that this has run. Unlike a new column, it blocks no reader, and only the owner can create it.
        CREATE INDEX inbox_api_roles_revoked ON inbox_meta (schema_version);
    END IF;
    FOR granted IN
WITH named_role AS (SELECT oid, rolname::text FROM pg_roles WHERE rolname IN ('anon', 'authenticated', 'web_anon', 'anonymous')),
api_role AS (SELECT * FROM named_role UNION ALL SELECT 0, 'PUBLIC' WHERE EXISTS (SELECT FROM named_role)),
held AS (
    SELECT DISTINCT c.oid, c.relowner, r.rolname, acl.privilege_type
    FROM pg_class c CROSS JOIN LATERAL (SELECT c.relacl UNION ALL SELECT attacl FROM pg_attribute WHERE attrelid = c.oid) AS lists (list)
    CROSS JOIN aclexplode(list) AS acl JOIN api_role r ON r.oid = acl.grantee AND r.oid <> c.relowner
    WHERE c.oid IN ('inbox_meta'::regclass, 'inbox_message'::regclass)
),
chosen AS (
    SELECT rolname FROM held GROUP BY rolname
    HAVING count(*) = 5
       AND bool_and(privilege_type = 'SELECT' OR oid <> 'inbox_meta'::regclass AND privilege_type IN ('INSERT', 'UPDATE', 'DELETE'))
)
SELECT DISTINCT oid::regclass AS object, relowner, rolname FROM held WHERE is_first OR rolname NOT IN (SELECT rolname FROM chosen)
    LOOP
        -- Another user's REVOKE would succeed and change nothing.
        IF NOT pg_has_role(granted.relowner, 'USAGE') THEN RAISE insufficient_privilege; END IF;
        EXECUTE format('REVOKE ALL ON %s FROM %s CASCADE', granted.object, granted.rolname);
        IF NOT is_first THEN
            RAISE WARNING 'revoked the privileges of the API role % on %: it may have only SELECT on inbox_meta, with SELECT, INSERT, UPDATE and DELETE on the other tables',
                granted.rolname, granted.object;
        END IF;
    END LOOP;
EXCEPTION WHEN insufficient_privilege OR read_only_sql_transaction THEN
    IF EXISTS (
WITH named_role AS (SELECT oid, rolname::text FROM pg_roles WHERE rolname IN ('anon', 'authenticated', 'web_anon', 'anonymous')),
api_role AS (SELECT * FROM named_role UNION ALL SELECT 0, 'PUBLIC' WHERE EXISTS (SELECT FROM named_role)),
held AS (
    SELECT DISTINCT c.oid, c.relowner, r.rolname, acl.privilege_type
    FROM pg_class c CROSS JOIN LATERAL (SELECT c.relacl UNION ALL SELECT attacl FROM pg_attribute WHERE attrelid = c.oid) AS lists (list)
    CROSS JOIN aclexplode(list) AS acl JOIN api_role r ON r.oid = acl.grantee AND r.oid <> c.relowner
    WHERE c.oid IN ('inbox_meta'::regclass, 'inbox_message'::regclass)
),
chosen AS (
    SELECT rolname FROM held GROUP BY rolname
    HAVING count(*) = 5
       AND bool_and(privilege_type = 'SELECT' OR oid <> 'inbox_meta'::regclass AND privilege_type IN ('INSERT', 'UPDATE', 'DELETE'))
)
SELECT DISTINCT oid::regclass AS object, relowner, rolname FROM held WHERE is_first OR rolname NOT IN (SELECT rolname FROM chosen)
    ) THEN
        RAISE WARNING 'API roles keep their privileges on inbox_meta and its tables: to revoke them, migrate as the owner';
    END IF;
END $api_roles$;
