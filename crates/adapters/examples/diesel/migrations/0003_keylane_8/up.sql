-- 0008_keys_and_fallbacks
-- One statement, so it takes effect as a whole or not at all, in any client and within any transaction.
DO $migration$
DECLARE
    keylane_search_path CONSTANT text := current_setting('search_path');
BEGIN
IF (SELECT schema_version FROM outbox_meta) >= 8 THEN RETURN; END IF;
IF (SELECT schema_version FROM outbox_meta) <> 7 THEN RAISE 'migration 8 needs version 7 in outbox_meta'; END IF;
PERFORM set_config('search_path', concat_ws(', ', relnamespace::regnamespace, nullif(current_setting('search_path'), '')), true) FROM pg_class WHERE oid = 'outbox_meta'::regclass AND relnamespace::regnamespace::text <> coalesce(quote_ident(current_schema()), '');
-- Version 8 changes nothing that builds of version 7 rely on, so they keep running during a rollout.

-- As wake_in, with a partition as the text of the notification.
CREATE OR REPLACE FUNCTION outbox_wake_key_in(record_key outbox_text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog AS $$
DECLARE
    path CONSTANT text := set_config('search_path', (pg_identify_object('pg_type'::regclass, pg_typeof(record_key), 0)).schema, true);
    key_partition CONSTANT text := outbox_xxh3_hash(record_key) & 255;
BEGIN
    PERFORM pg_notify('keylane_' || lpad(to_hex(outbox_xxh3_hash(current_schema() || '.outbox_')), 16, '0'), key_partition);
    IF 'outbox_' = 'outbox_' THEN
        PERFORM pg_notify('keylane_30595c5aea92f1ff', key_partition);
    END IF;
END
$$;

-- Wakes the owner of a key. An overload of wake would make existing grants ambiguous.
CREATE OR REPLACE FUNCTION outbox_wake_key(record_key text) RETURNS void
LANGUAGE sql
RETURN outbox_wake_key_in(record_key::outbox_text);

-- JSON with the options of schedule_raw, whichever type the driver binds it as.
CREATE OR REPLACE FUNCTION outbox_schedule_json(
    record_type text, record_key text, payload text, headers jsonb DEFAULT NULL, event_id uuid DEFAULT NULL,
    delay interval DEFAULT NULL, expires_after interval DEFAULT NULL, dedup_key text DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN outbox_write_event($1::outbox_text, $2, convert_to($3::json::text, 'UTF8'), 'application/json', $4, $5, $6, $7, $8);

CREATE OR REPLACE FUNCTION outbox_schedule_json(
    record_type text, record_key text, payload json, headers jsonb DEFAULT NULL, event_id uuid DEFAULT NULL,
    delay interval DEFAULT NULL, expires_after interval DEFAULT NULL, dedup_key text DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN outbox_write_event($1::outbox_text, $2, convert_to($3::json::text, 'UTF8'), 'application/json', $4, $5, $6, $7, $8);

CREATE OR REPLACE FUNCTION outbox_schedule_json(
    record_type text, record_key text, payload jsonb, headers jsonb DEFAULT NULL, event_id uuid DEFAULT NULL,
    delay interval DEFAULT NULL, expires_after interval DEFAULT NULL, dedup_key text DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN outbox_write_event($1::outbox_text, $2, convert_to($3::json::text, 'UTF8'), 'application/json', $4, $5, $6, $7, $8);

-- They run with the caller's privileges, so existing grants stay sufficient.
GRANT EXECUTE ON FUNCTION outbox_wake_key, outbox_wake_key_in,
    outbox_schedule_json(text, text, text, jsonb, uuid, interval, interval, text),
    outbox_schedule_json(text, text, json, jsonb, uuid, interval, interval, text),
    outbox_schedule_json(text, text, jsonb, jsonb, uuid, interval, interval, text) TO PUBLIC;

-- What operators have asked of the workers, as JSON.
ALTER TABLE outbox_meta ADD COLUMN requests text;

-- When a delayed record first failed or was held, or an operator retried a failed one. Alarms count from then.
ALTER TABLE outbox_record ADD COLUMN waiting_since timestamptz;

-- 1 if a fallback has completed the record, so that a replay leaves it out, and 2 if its handler has skipped it.
ALTER TABLE outbox_record ADD COLUMN undelivered smallint;
ALTER TABLE outbox_archive ADD COLUMN undelivered smallint;

-- With the key's hash in this index, a search for a key reads no other key's rows. Producers wait for this transaction,
-- so the index of a large table is built concurrently afterward.
DO $index$
BEGIN
    IF pg_relation_size('outbox_record') <= 8 * 1024 * 1024 THEN
        DROP INDEX IF EXISTS outbox_record_pending;
        CREATE INDEX outbox_record_pending ON outbox_record (partition_no, id, hashtext(record_key)) WHERE status = 0;
    ELSE
        RAISE NOTICE 'outbox_record is large: `keylane migrate` rebuilds outbox_record_pending without blocking writes';
    END IF;
END
$index$;

UPDATE outbox_meta SET schema_version = 8 WHERE id = 1;
PERFORM set_config('search_path', keylane_search_path, true);
END
$migration$;

