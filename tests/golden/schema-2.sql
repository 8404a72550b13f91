-- Rows in the stored format of schema 2. Never change them: every later version must open them.
-- Pending; retrying and blocked, each with a held record behind it; delayed.
INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, payload,
    status, attempts, next_attempt_at, last_error, headers) VALUES
    ({uuid}'00000000000000000000000000000001', 180, 'ä', 'mail', 'order.placed',
     CAST('{"key":"ä","number":1}' AS {bytes}), 0, 0, NULL, NULL, '{"tenant":"é"}'),
    ({uuid}'00000000000000000000000000000002', 118, 'order-1', 'mail', 'order.placed',
     CAST('{"key":"order-1","number":2}' AS {bytes}), 4, 1, {past}, 'busy', NULL),
    ({uuid}'00000000000000000000000000000003', 118, 'order-1', 'mail', 'order.placed',
     CAST('{"key":"order-1","number":3}' AS {bytes}), 3, 0, NULL, NULL, NULL),
    ({uuid}'00000000000000000000000000000004', 92, 'order-2', 'mail', 'order.placed',
     CAST('{"key":"order-2","number":4}' AS {bytes}), 2, 3, NULL, 'declined', NULL),
    ({uuid}'00000000000000000000000000000005', 92, 'order-2', 'mail', 'order.placed',
     CAST('{"key":"order-2","number":5}' AS {bytes}), 3, 0, NULL, NULL, NULL),
    ({uuid}'00000000000000000000000000000006', 31, 'a', 'mail', 'order.placed',
     CAST('{"key":"a","number":6}' AS {bytes}), 4, 0, {future}, NULL, NULL);
INSERT INTO {outbox}lane (partition_no, record_key, handler, reason, record_id, held) VALUES
    (118, 'order-1', 'mail', 'retrying', 2, 1), (92, 'order-2', 'mail', 'blocked', 4, 1);
INSERT INTO {outbox}archive (event_id, partition_no, record_key, handler, record_type, payload,
    id, created_at, attempts, content_type) VALUES
    ({uuid}'00000000000000000000000000000064', 31, 'a', 'mail', 'order.placed',
     CAST('{"key":"a","number":100}' AS {bytes}), 100, {past}, 1, 'application/json');
INSERT INTO {outbox}handler (record_type, handler) VALUES ('order.placed', 'mail');
INSERT INTO {outbox}dedup (dedup_key) VALUES ('once');
