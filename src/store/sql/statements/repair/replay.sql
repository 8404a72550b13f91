-- Schedules delivered records again, in the order of their positions, as new records of the same events.
INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, content_type, payload, headers)
SELECT event_id, partition_no, record_key, handler, record_type, content_type, payload, headers
FROM {outbox}{table} {by:PRIMARY} WHERE id IN ({ids}) AND completed_at IS NOT NULL ORDER BY CASE id {positions} END
