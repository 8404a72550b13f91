-- These records are due now, unless they were claimed meanwhile. The subquery gives all the same time.
UPDATE {outbox}record {by:PRIMARY} SET next_attempt_at = (SELECT {now})
WHERE id IN ({ids}) AND status + 0 = 4 AND lock_owner IS NULL AND next_attempt_at > {now}
