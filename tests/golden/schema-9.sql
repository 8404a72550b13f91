-- What schema 9 stores in addition to schema-2.sql. Never change these rows.
-- The start of a record's failures, a dedup key with an owner, and one that two delayed events share.
UPDATE {outbox}record SET failing_since = {past} WHERE id = 2;
INSERT INTO {outbox}dedup (dedup_key, record_key) VALUES ('welcome', 'customer-42');
INSERT INTO {outbox}dedup (dedup_key, shared_by) VALUES ('newsletter', 2);
INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, payload,
    status, next_attempt_at, dedup_key) VALUES
    ({uuid}'0000000000000000000000000000000a', 176, 'order-123', 'mail', 'order.placed',
     CAST('{"key":"order-123","number":10}' AS {bytes}), 4, {future}, 'newsletter'),
    ({uuid}'0000000000000000000000000000000b', 173, 'user-456', 'mail', 'order.placed',
     CAST('{"key":"user-456","number":11}' AS {bytes}), 4, {future}, 'newsletter');
