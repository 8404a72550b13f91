-- What schema 5 stores in addition to schema-2.sql. Never change these rows.
-- A deadline, a delayed record that can be cancelled by its dedup key, and a dead letter.
INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, payload,
    status, next_attempt_at, expires_at, dedup_key) VALUES
    ({uuid}'00000000000000000000000000000007', 176, 'order-123', 'mail', 'order.placed',
     CAST('{"key":"order-123","number":7}' AS {bytes}), 0, NULL, {future}, NULL),
    ({uuid}'00000000000000000000000000000008', 173, 'user-456', 'mail', 'order.placed',
     CAST('{"key":"user-456","number":8}' AS {bytes}), 4, {future}, NULL, 'reminder');
INSERT INTO {outbox}dedup (dedup_key) VALUES ('reminder');
INSERT INTO {outbox}dead_letter (event_id, partition_no, record_key, handler, record_type, payload,
    id, created_at, attempts, content_type, target, error, error_kind) VALUES
    ({uuid}'00000000000000000000000000000065', 97, 'customer-42', 'mail', 'order.placed',
     CAST('{"key":"customer-42","number":101}' AS {bytes}), 101, {past}, 3, 'application/json',
     'orders', 'too large', 'error');
