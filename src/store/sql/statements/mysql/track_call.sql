-- Calls are about to begin. The crashes of earlier calls of the records stay.
INSERT INTO {outbox}start (record_id, partition_no, instance_id, tracked_at) VALUES {rows}
ON DUPLICATE KEY UPDATE instance_id = VALUES(instance_id)
