-- The newest archived records of a key among the ids {matching}. {key} are further conditions for an index.
-- Before schema 12, the index {named} is the primary key, and the last error {column} is null.
SELECT id, event_id, handler, record_type, {int:attempts}, {column}, {age:created_at}, {age:completed_at}, {int:undelivered}
FROM {outbox}archive {by:{named}}
WHERE {key} AND record_key = $1 AND id {matching}{events} ORDER BY partition_no DESC, id DESC LIMIT {limit}
