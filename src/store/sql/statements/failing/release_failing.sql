-- Claimed records that have been failing are due again instead of pending, so that operators still see them as retrying.
UPDATE {outbox}record {by:PRIMARY} SET next_attempt_at = {now}, lock_owner = NULL, lock_crashes = NULL
WHERE id IN ({ids}) AND lock_token = {token} AND lock_owner = {instance} AND failing_since IS NOT NULL
