-- The next dedup keys, with their owners.
SELECT dedup_key, record_key FROM {outbox}dedup WHERE dedup_key > $1 ORDER BY dedup_key LIMIT {limit}
