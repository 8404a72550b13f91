-- The claims of records that are about to be erased.
SELECT lock_owner, {age:next_attempt_at} FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids}) {lock}
