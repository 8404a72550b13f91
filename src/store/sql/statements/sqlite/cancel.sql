-- Cancels events of which no record is due yet. No SELECT comes first, because the write would then fail if another
-- connection has written since.
DELETE FROM {outbox}record WHERE attempts = 0 AND last_error IS NULL AND lock_owner IS NULL AND id IN (
    SELECT id FROM (
        SELECT id, min(next_attempt_at) OVER (PARTITION BY event_id) AS due_at
        FROM {outbox}record INDEXED BY {index}record_delayed_key
        WHERE partition_no = $1 AND record_key = $2 AND {named} AND status = 4
    ) WHERE due_at > {now}
)
RETURNING dedup_key, CAST(created_at AS TEXT)
