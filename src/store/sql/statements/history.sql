-- A page of the records or of the archive. completed_at is null until a record is delivered.
SELECT id, {int:partition_no}, record_key, handler, {age:completed_at} FROM {outbox}{table} {by:PRIMARY}
WHERE id > $1 ORDER BY id LIMIT $2
