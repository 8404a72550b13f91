-- A part of cancel from schema 9 on: puts back the dedup keys that other events still share. Producers have no privilege to
-- update them.
, kept AS (
    INSERT INTO {outbox}dedup (dedup_key, created_at, record_key, shared_by)
    SELECT dedup_key, created_at, record_key, shared_by - gone FROM freed, LATERAL (
        SELECT count(*) AS gone FROM cancelled c WHERE c.dedup_key = freed.dedup_key AND c.created_at >= freed.created_at
    ) counted
    WHERE shared_by > gone
)
