-- An open circuit has held these records back for {given} microseconds, or since they were due if that is later.
UPDATE {outbox}record {by:PRIMARY} SET failing_since = CASE
    WHEN {ago:{given}} > coalesce(CASE WHEN last_error IS NULL AND lock_owner IS NULL THEN next_attempt_at END, waiting_since, created_at)
    THEN {ago:{given}}
    ELSE coalesce(CASE WHEN last_error IS NULL AND lock_owner IS NULL THEN next_attempt_at END, waiting_since, created_at) END
WHERE id IN ({ids}) AND failing_since > {ago:{given}}
  AND failing_since > coalesce(CASE WHEN last_error IS NULL AND lock_owner IS NULL THEN next_attempt_at END, waiting_since, created_at)
