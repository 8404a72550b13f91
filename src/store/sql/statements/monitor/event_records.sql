-- The rows of an event among a range or a list of ids. No index finds them, because every insert would pay for it.
SELECT id, {int:partition_no}, record_key, handler, {age:created_at}
FROM {outbox}{table} {by:PRIMARY} WHERE {matching}{events} LIMIT 100
