-- Cancels events of which no record is due yet. The clock is read again, once, when all are locked: a fetch that has found
-- a record due before that was not kept from the record, and still finds it. Records that are due already are not locked,
-- so that they stay visible.
WITH found AS MATERIALIZED (
    SELECT id, event_id FROM {outbox}record
    WHERE partition_no = $1 AND record_key = $2 AND {named} AND status = 4 AND attempts = 0 AND last_error IS NULL
      AND lock_owner IS NULL AND next_attempt_at > clock_timestamp()
    FOR UPDATE{extra}
), due AS MATERIALIZED (
    SELECT event_id FROM {outbox}record
    WHERE partition_no = $1 AND record_key = $2 AND {named} AND status = 4
      AND next_attempt_at <= (SELECT clock_timestamp() FROM found HAVING count(*) > 0)
), cancelled AS (
    DELETE FROM {outbox}record r USING found
    WHERE r.id = found.id AND found.event_id NOT IN (SELECT event_id FROM due)
    RETURNING r.dedup_key, r.created_at
), freed AS (
    -- A key that was inserted after the record is that of another event.
    DELETE FROM {outbox}dedup d USING cancelled
    WHERE d.dedup_key = cancelled.dedup_key AND d.created_at <= cancelled.created_at AND d.shared_by IS NULL
    RETURNING d.dedup_key
)
-- Each cancelled record, with its dedup key if that is shared.
SELECT (SELECT d.dedup_key FROM {outbox}dedup d
        WHERE d.dedup_key = c.dedup_key AND d.created_at <= c.created_at AND d.dedup_key NOT IN (SELECT dedup_key FROM freed)),
       (extract(epoch FROM c.created_at) * 1000000)::int8::text
FROM cancelled c
