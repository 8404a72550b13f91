-- The first records that are not completed, with their payloads. Reads the whole table.
SELECT id, event_id, {int:partition_no}, record_key, handler, record_type, {int:attempts},
       last_error, content_type, payload, headers, {age:created_at}
FROM {outbox}record WHERE status <> 1 ORDER BY id LIMIT {limit}
