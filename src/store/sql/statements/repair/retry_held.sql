-- Unroutable records that this transaction has locked are pending again.
UPDATE {outbox}record {by:PRIMARY} SET status = 0, next_attempt_at = NULL WHERE id IN ({ids})
