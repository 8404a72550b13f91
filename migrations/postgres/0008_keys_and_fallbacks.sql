-- Version 8 changes nothing that builds of version 7 rely on, so they keep running during a rollout.

-- As wake_in, with a partition as the text of the notification.
CREATE OR REPLACE FUNCTION {outbox}wake_key_in(record_key {outbox}text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog AS $$
DECLARE
    path CONSTANT text := set_config('search_path', (pg_identify_object('pg_type'::regclass, pg_typeof(record_key), 0)).schema, true);
    key_partition CONSTANT text := {index}xxh3_hash(record_key) & 255;
BEGIN
    PERFORM pg_notify('keylane_' || lpad(to_hex({index}xxh3_hash(current_schema() || '.{index}')), 16, '0'), key_partition);
    IF '{outbox}' = '{index}' THEN
        PERFORM pg_notify('{channel}', key_partition);
    END IF;
END
$$;

-- Wakes the owner of a key. An overload of wake would make existing grants ambiguous.
CREATE OR REPLACE FUNCTION {outbox}wake_key(record_key text) RETURNS void
LANGUAGE sql
RETURN {outbox}wake_key_in(record_key::{outbox}text);

-- JSON with the options of schedule_raw, whichever type the driver binds it as.
CREATE OR REPLACE FUNCTION {outbox}schedule_json(
    record_type text, record_key text, payload text, headers jsonb DEFAULT NULL, event_id uuid DEFAULT NULL,
    delay interval DEFAULT NULL, expires_after interval DEFAULT NULL, dedup_key text DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN {outbox}write_event($1::{outbox}text, $2, convert_to($3::json::text, 'UTF8'), 'application/json', $4, $5, $6, $7, $8);

CREATE OR REPLACE FUNCTION {outbox}schedule_json(
    record_type text, record_key text, payload json, headers jsonb DEFAULT NULL, event_id uuid DEFAULT NULL,
    delay interval DEFAULT NULL, expires_after interval DEFAULT NULL, dedup_key text DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN {outbox}write_event($1::{outbox}text, $2, convert_to($3::json::text, 'UTF8'), 'application/json', $4, $5, $6, $7, $8);

CREATE OR REPLACE FUNCTION {outbox}schedule_json(
    record_type text, record_key text, payload jsonb, headers jsonb DEFAULT NULL, event_id uuid DEFAULT NULL,
    delay interval DEFAULT NULL, expires_after interval DEFAULT NULL, dedup_key text DEFAULT NULL
) RETURNS integer
LANGUAGE sql
RETURN {outbox}write_event($1::{outbox}text, $2, convert_to($3::json::text, 'UTF8'), 'application/json', $4, $5, $6, $7, $8);

-- They run with the caller's privileges, so existing grants stay sufficient.
GRANT EXECUTE ON FUNCTION {outbox}wake_key, {outbox}wake_key_in,
    {outbox}schedule_json(text, text, text, jsonb, uuid, interval, interval, text),
    {outbox}schedule_json(text, text, json, jsonb, uuid, interval, interval, text),
    {outbox}schedule_json(text, text, jsonb, jsonb, uuid, interval, interval, text) TO PUBLIC;

-- What operators have asked of the workers, as JSON.
ALTER TABLE {outbox}meta ADD COLUMN requests text;

-- When a delayed record first failed or was held, or an operator retried a failed one. Alarms count from then.
ALTER TABLE {outbox}record ADD COLUMN waiting_since timestamptz;

-- 1 if a fallback has completed the record, so that a replay leaves it out, and 2 if its handler has skipped it.
ALTER TABLE {outbox}record ADD COLUMN undelivered smallint;
ALTER TABLE {outbox}archive ADD COLUMN undelivered smallint;

-- With the key's hash in this index, a search for a key reads no other key's rows. Producers wait for this transaction,
-- so the index of a large table is built concurrently afterward.
DO $index$
BEGIN
    IF pg_relation_size('{outbox}record') <= 8 * 1024 * 1024 THEN
        DROP INDEX IF EXISTS {outbox}record_pending;
        CREATE INDEX {index}record_pending ON {outbox}record (partition_no, id, hashtext(record_key)) WHERE status = 0;
    ELSE
        RAISE NOTICE '{index}record is large: `keylane migrate` rebuilds {index}record_pending without blocking writes';
    END IF;
END
$index$;

UPDATE {outbox}meta SET schema_version = 8 WHERE id = 1;
