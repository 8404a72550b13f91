-- Step 1 of the claim of throttled records at their turn: those that a worker has delayed, whether they are due or not.
SELECT id, {int:lock_token} FROM {outbox}record {by:PRIMARY}
WHERE id IN ({ids}) AND status + 0 = 4 AND lock_owner IS NULL AND last_error IS NOT NULL{handlers} {lock} {skip_locked}
