-- The dead letters of the list without their payloads.
SELECT id, {int:partition_no}, record_key, handler, record_type, {int:attempts}, error, {age:created_at}
FROM {outbox}dead_letter {by:PRIMARY} WHERE id IN ({ids}) ORDER BY id
