SET lock_timeout = '20s'

-- An interrupted build leaves an invalid index behind.
DROP INDEX CONCURRENTLY IF EXISTS {outbox}record_keyed

CREATE INDEX CONCURRENTLY {index}record_keyed ON {outbox}record (partition_no, id, hashtext(record_key)) WHERE status = 0

-- One transaction. The first lock ends autovacuum, and blocks no writer. Producers queue behind the second request, so that is brief.
SET lock_timeout = '20s';
LOCK TABLE {outbox}record IN SHARE UPDATE EXCLUSIVE MODE;
SET lock_timeout = '250ms';
DROP INDEX {outbox}record_pending;
ALTER INDEX {outbox}record_keyed RENAME TO {index}record_pending
