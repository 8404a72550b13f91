-- Capped counts: stage, handler, count, time ready, the index range that was read, the age that matters if they
-- are held, the first record with an error, and the count of those without retries left. Delayed records are read in
-- three ranges, so that many scheduled far ahead do not hide retries.
SELECT 'pending', handler, count(*), {age:min(created_at)}, 'pending', {int:0}, {int:NULL}, {int:0} FROM (
    SELECT handler, coalesce(waiting_since, created_at) AS created_at FROM {outbox}record
    WHERE status = 0 LIMIT {limit}
) r GROUP BY handler
UNION ALL SELECT 'failed', handler, count(*), {int:0}, 'failed', 0, NULL, 0 FROM (
    SELECT handler FROM {outbox}record
    WHERE status = 2 LIMIT {limit}
) r GROUP BY handler
UNION ALL SELECT 'held', handler, count(*), {int:0}, 'held', {age:min(created_at)}, NULL, 0 FROM (
    SELECT handler, coalesce(waiting_since, created_at) AS created_at FROM {outbox}record
    WHERE status = 3 LIMIT {limit}
) r GROUP BY handler
UNION ALL SELECT stage, handler, count(*), {age:min(next_attempt_at)}, 'due', {age:min(created_at)},
                 min(CASE WHEN last_error NOT IN ({deferred}) THEN id END), count(CASE WHEN {exhausted} THEN 1 END) FROM (
    SELECT id, handler, last_error, coalesce(waiting_since, created_at) AS created_at, next_attempt_at, {stage:TRUE} AS stage
    FROM {outbox}record
    WHERE partition_no IN ({partitions}) AND status = 4 AND next_attempt_at <= statement_timestamp()
    ORDER BY partition_no, next_attempt_at LIMIT {limit}
) r GROUP BY stage, handler
UNION ALL SELECT stage, handler, count(*), 0, 'soon', {age:min(created_at)},
                 min(CASE WHEN last_error NOT IN ({deferred}) THEN id END), count(CASE WHEN {exhausted} THEN 1 END) FROM (
    SELECT id, handler, last_error, coalesce(waiting_since, created_at) AS created_at, next_attempt_at, CASE WHEN {throttled} THEN 'throttled' ELSE {stage:FALSE} END AS stage
    FROM {outbox}record
    WHERE partition_no IN ({partitions}) AND status = 4 AND next_attempt_at > statement_timestamp() AND next_attempt_at <= statement_timestamp() + interval '10 minutes'
    ORDER BY partition_no, next_attempt_at LIMIT {limit}
) r GROUP BY stage, handler
UNION ALL SELECT stage, handler, count(*), 0, 'later', {age:min(created_at)},
                 min(CASE WHEN last_error NOT IN ({deferred}) THEN id END), count(CASE WHEN {exhausted} THEN 1 END) FROM (
    SELECT id, handler, last_error, coalesce(waiting_since, created_at) AS created_at, CASE WHEN {throttled} THEN 'throttled' ELSE {stage:FALSE} END AS stage
    FROM {outbox}record
    WHERE partition_no IN ({partitions}) AND status = 4 AND next_attempt_at > statement_timestamp() + interval '10 minutes'
    ORDER BY partition_no, next_attempt_at LIMIT {limit}
) r GROUP BY stage, handler
UNION ALL SELECT 'dead', NULL, count(*), 0, 'dead', 0, NULL, 0 FROM (SELECT id FROM {outbox}dead_letter ORDER BY id LIMIT {limit}) d
UNION ALL SELECT CASE WHEN reason = 'unroutable' THEN 'unroutable' ELSE 'blocked' END, NULL, count(DISTINCT record_id), 0,
                 'blocked', {age:min(since)}, NULL, 0 FROM (
    SELECT record_id, reason, since FROM {outbox}lane ORDER BY record_id LIMIT {limit}
) l WHERE reason IN ('blocked', 'unroutable') GROUP BY reason
UNION ALL SELECT 'lanes', NULL, count(*), 0, 'lanes', 0, NULL, 0 FROM (SELECT record_id FROM {outbox}lane ORDER BY record_id LIMIT {limit}) l
