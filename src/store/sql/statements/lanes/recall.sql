-- These records were delayed for lack of their type, and are pending again. The addition keeps PostgreSQL off the index of
-- delayed records.
UPDATE {outbox}record {by:PRIMARY} SET status = 0, next_attempt_at = NULL WHERE id IN ({ids}) AND status + 0 = 4 AND {no_handler}
