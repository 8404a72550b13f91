-- What schema 12 stores in addition to schema-2.sql. Never change these rows.
-- An archived record with the error of its last failed attempt.
INSERT INTO {outbox}archive (id, created_at, completed_at, event_id, attempts, partition_no, record_key, handler, record_type,
    content_type, payload, last_error) VALUES
    (104, {past}, {future}, {uuid}'00000000000000000000000000000104', 2, 133, 'A', 'mail', 'order.placed', 'application/json',
     CAST('{"key":"A","number":104}' AS {bytes}), 'returned 503 ä');
