-- What schema 6 stores in addition to schema-5.sql. Never change these rows.
-- A pause, a renamed handler, a tracked call that crashed once, and the last report of a worker.
UPDATE {outbox}meta SET paused = 'letters mail' WHERE id = 1;
INSERT INTO {outbox}handler (record_type, handler, successor) VALUES ('order.shipped', 'letters', 'post');
INSERT INTO {outbox}start (record_id, partition_no, crashes, tracked_at) VALUES (1, 180, 1, {future});
INSERT INTO {outbox}instance (instance_id, name, version, state, session_lock, reported_at, report) VALUES
    ('01900000-0000-7000-8000-000000000001', 'shop-1', '0.1.1', 'STOPPED', 4711, {future},
     '{"stale_after_ms":30000,"stopped":true,"handlers":{"mail":{"lane":"mail","aliases":["mailer"],"record_types":["order.placed"],"per_second":0.5,"buckets":[[0,{"delivered":3,"errors":1,"calls":4,"total_us":8000,"max_us":5000}]]}}}');
