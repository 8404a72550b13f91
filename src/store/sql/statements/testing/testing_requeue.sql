-- Copies delayed records as pending ones. Workers take a key's records by id, so only new ids keep the order of the due times.
INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, content_type, payload, headers,
                            created_at, expires_at, dedup_key)
SELECT event_id, partition_no, record_key, handler, record_type, content_type, payload, headers, created_at, expires_at, dedup_key
FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids}) ORDER BY next_attempt_at, id
