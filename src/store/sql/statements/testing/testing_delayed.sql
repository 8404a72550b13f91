-- Locks the records that were scheduled for later and are not due yet. Reads the whole table.
SELECT id FROM {outbox}record WHERE status = 4 AND lock_owner IS NULL AND last_error IS NULL AND next_attempt_at > {now} {lock}
