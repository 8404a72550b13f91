-- Capped counts: stage, handler, count, time overdue, and the index range that was read. Delayed records are read in
-- three ranges, so that many records scheduled far ahead do not hide retries.
SELECT 'pending', handler, count(*), {int:0}, 'pending' FROM (
    SELECT handler FROM {outbox}record FORCE INDEX ({index}record_pending)
    WHERE partition_no IN ({partitions}) AND status = 0 LIMIT {limit}
) r GROUP BY handler
UNION ALL SELECT 'failed', handler, count(*), {int:0}, 'failed' FROM (
    SELECT handler FROM {outbox}record FORCE INDEX ({index}record_pending)
    WHERE partition_no IN ({partitions}) AND status = 2 LIMIT {limit}
) r GROUP BY handler
UNION ALL SELECT 'held', handler, count(*), {int:0}, 'held' FROM (
    SELECT handler FROM {outbox}record FORCE INDEX ({index}record_pending)
    WHERE partition_no IN ({partitions}) AND status = 3 LIMIT {limit}
) r GROUP BY handler
UNION ALL SELECT stage, handler, count(*), {age:min(next_attempt_at)}, 'due' FROM (
    SELECT handler, next_attempt_at, CASE WHEN lock_owner IS NOT NULL THEN 'pending' WHEN {held} THEN 'held'
           WHEN last_error IS NOT NULL THEN 'retrying' ELSE 'pending' END AS stage
    FROM {outbox}record FORCE INDEX ({index}record_pending)
    WHERE partition_no IN ({partitions}) AND status = 4 AND next_attempt_at <= {now}
    LIMIT {limit}
) r GROUP BY stage, handler
UNION ALL SELECT stage, handler, count(*), 0, 'soon' FROM (
    SELECT handler, next_attempt_at, CASE WHEN lock_owner IS NOT NULL THEN 'claimed' WHEN {held} THEN 'held'
           WHEN last_error IS NOT NULL THEN 'retrying' ELSE 'scheduled' END AS stage
    FROM {outbox}record FORCE INDEX ({index}record_pending)
    WHERE partition_no IN ({partitions}) AND status = 4 AND next_attempt_at > {now} AND next_attempt_at <= {later:600000000}
    LIMIT {limit}
) r GROUP BY stage, handler
UNION ALL SELECT stage, handler, count(*), 0, 'later' FROM (
    SELECT handler, next_attempt_at, CASE WHEN lock_owner IS NOT NULL THEN 'claimed' WHEN {held} THEN 'held'
           WHEN last_error IS NOT NULL THEN 'retrying' ELSE 'scheduled' END AS stage
    FROM {outbox}record FORCE INDEX ({index}record_pending)
    WHERE partition_no IN ({partitions}) AND status = 4 AND next_attempt_at > {later:600000000}
    LIMIT {limit}
) r GROUP BY stage, handler
UNION ALL SELECT 'dead', NULL, count(*), 0, 'dead' FROM (SELECT id FROM {outbox}dead_letter ORDER BY id LIMIT {limit}) d
UNION ALL SELECT 'blocked', NULL, count(DISTINCT record_id), 0, 'blocked' FROM (
    SELECT record_id, reason FROM {outbox}lane ORDER BY record_id LIMIT {limit}
) l WHERE reason IN ('blocked', 'unroutable')
UNION ALL SELECT 'lanes', NULL, count(*), 0, 'lanes' FROM (SELECT record_id FROM {outbox}lane ORDER BY record_id LIMIT {limit}) l
