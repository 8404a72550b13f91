-- Locks the records of the list that wait for a retry or their due time.
SELECT id FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids}) AND status + 0 = 4 AND lock_owner IS NULL {lock}
