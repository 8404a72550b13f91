-- The newest dead letters of a key up to the id {to}. {key} are further conditions for an index.
SELECT id, event_id, handler, record_type, {int:attempts}, error, {age:created_at}, {age:failed_at}
FROM {outbox}dead_letter
WHERE {key} AND record_key = $1 AND id + 0 <= {to}{events} ORDER BY partition_no DESC, id DESC LIMIT {limit}
