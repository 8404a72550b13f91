-- The next dedup keys.
SELECT dedup_key FROM {outbox}dedup WHERE dedup_key > $1 ORDER BY dedup_key LIMIT {limit}
