-- Delivered records move to the archive: copied here, then deleted by complete_delete.
INSERT INTO {outbox}archive
       (id, created_at, event_id, attempts, partition_no, record_key, handler, record_type, content_type, payload, headers{error_column})
SELECT id, created_at, event_id, attempts, partition_no, record_key, handler, record_type, content_type, payload, headers{error_column}
FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids}) AND attempts = {attempts} AND status IN (0, 4){events} {lock}
