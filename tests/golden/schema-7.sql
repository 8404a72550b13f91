-- What schema 7 stores in addition to schema-6.sql. Never change these rows.
-- A raw event with a delay, a deadline and a dedup key, and the report of a live worker whose circuit is open.
INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, content_type, payload,
    status, next_attempt_at, expires_at, dedup_key) VALUES
    ({uuid}'00000000000000000000000000000009', 133, 'A', 'mail', 'invoice.printed', 'text/csv; header=absent',
     CAST('7;"ä"' AS {bytes}), 4, {future}, {future}, 'invoice-7');
INSERT INTO {outbox}dedup (dedup_key) VALUES ('invoice-7');
INSERT INTO {outbox}instance (instance_id, name, version, state, last_beat_at, reported_at, report) VALUES
    ('01900000-0000-7000-8000-000000000002', 'shop-2', '0.1.2', 'ACTIVE', {future}, {future},
     '{"stale_after_ms":30000,"stopped":false,"handlers":{},"outages":[{"handler":"sms","lasted_ms":90000,"circuit_open":true,"last_error":"status 500"}],"groups_unknown":false}');
