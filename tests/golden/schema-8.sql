-- What schema 8 stores in addition to schema-2.sql. Never change these rows.
-- Requests of operators, the start of a wait, and archived records that a fallback has completed or a handler has skipped.
UPDATE {outbox}meta SET requests = '{"retries":3,"releases":{"118":1}}';
UPDATE {outbox}record SET waiting_since = {past} WHERE id = 2;
INSERT INTO {outbox}archive (id, created_at, completed_at, event_id, attempts, partition_no, record_key, handler, record_type,
    content_type, payload, undelivered) VALUES
    (102, {past}, {future}, {uuid}'00000000000000000000000000000102', 4, 133, 'A', 'mail', 'order.placed', 'application/json',
     CAST('{"key":"A","number":102}' AS {bytes}), 1),
    (103, {past}, {future}, {uuid}'00000000000000000000000000000103', 0, 133, 'A', 'mail', 'order.placed', 'application/json',
     CAST('{"key":"A","number":103}' AS {bytes}), 2);
