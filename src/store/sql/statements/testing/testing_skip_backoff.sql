-- Makes records that are waiting for a retry due now. Reads the whole table.
UPDATE {outbox}record SET next_attempt_at = {now}
WHERE status = 4 AND lock_owner IS NULL AND last_error IS NOT NULL AND NOT ({held})
