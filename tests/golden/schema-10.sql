-- What schema 10 stores in addition to schema-2.sql. Never change these rows.
-- It adds no column. This is an event with its dedup key, as its routines write them from a trigger.
INSERT INTO {outbox}dedup (dedup_key, record_key) VALUES ('order-123-placed', 'order-123');
INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, content_type, payload) VALUES
    ({uuid}'0000000000000000000000000000000c', 176, 'order-123', 'mail', 'order.placed', 'application/json',
     CAST('{"key":"order-123","number":12}' AS {bytes}));
