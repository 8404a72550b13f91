-- A concurrent build waits for all older snapshots, so a process that waited for this lock would deadlock with it.
SELECT pg_try_advisory_lock(8, '{outbox}record'::regclass::oid::int4)::int4::int8

SET lock_timeout = '20s'

-- An interrupted build leaves an invalid index behind.
DROP INDEX CONCURRENTLY IF EXISTS {outbox}record_keyed

CREATE INDEX CONCURRENTLY {index}record_keyed ON {outbox}record (partition_no, id, hashtext(record_key)) WHERE status = 0

-- One transaction. Producers queue behind its lock request, so that is brief.
SET lock_timeout = '250ms';
DROP INDEX {outbox}record_pending;
ALTER INDEX {outbox}record_keyed RENAME TO {index}record_pending
