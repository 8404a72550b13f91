-- Calls are about to begin. The crashes of earlier calls of the records stay.
INSERT INTO {outbox}start (record_id, partition_no, instance_id, tracked_at) VALUES {rows}
ON CONFLICT (record_id) DO UPDATE SET instance_id = excluded.instance_id
