-- The dedup keys and claims of records that are about to be erased.
SELECT dedup_key, lock_owner, {age:next_attempt_at} FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids}) {lock}
