-- As lock_records, with the claim and without a lock: row-level security hides rows that cannot be changed from a lock.
SELECT id, {int:attempts}, {int:status}, event_id, lock_owner, lock_token FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids})
