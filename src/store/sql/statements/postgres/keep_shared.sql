-- Counts cancelled records against a shared dedup key, and frees it with the last one. Producers have no privilege to update
-- it, so the row is replaced. If a concurrent cancel has replaced it first, this statement cannot see the new row, and returns the
-- version of the one that it has missed.
WITH seen AS MATERIALIZED (
    SELECT dedup_key, xmin::text AS version FROM {outbox}dedup
    WHERE dedup_key = $1 AND extract(epoch FROM created_at) * 1000000 <= $2::text::int8
), freed AS (
    DELETE FROM {outbox}dedup WHERE dedup_key = (SELECT dedup_key FROM seen) RETURNING *
), kept AS (
    INSERT INTO {outbox}dedup (dedup_key, created_at, record_key, shared_by)
    SELECT dedup_key, created_at, record_key, shared_by - {returned} FROM freed WHERE shared_by > {returned}
)
SELECT version FROM seen WHERE NOT EXISTS (SELECT FROM freed)
