-- Counts cancelled records against a dedup key that other events still share. Producers have no privilege to update it.
REPLACE INTO {outbox}dedup (dedup_key, created_at, record_key, shared_by)
SELECT dedup_key, created_at, record_key, shared_by - {returned} FROM {outbox}dedup WHERE dedup_key = $1 AND created_at <= $2 {lock}
