-- Step 1 of the claim of a probe: this record, if it is still pending or due.
SELECT id FROM {outbox}record {by:PRIMARY}
WHERE id = {from} AND (status + 0 = 0 OR status + 0 = 4 AND next_attempt_at <= {now} AND lock_crashes IS NULL) {lock} {skip_locked}
