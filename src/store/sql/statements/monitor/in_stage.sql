-- The records of a stage, among a bounded number with the status {given}. {matching} are conditions, the order and the limit.
SELECT id FROM (
    SELECT id, partition_no, record_key, handler,
           CASE WHEN status = 2 THEN 'failed' WHEN {held} THEN 'held' WHEN status = 0 THEN 'pending'
                WHEN lock_owner IS NULL AND last_error = {deferred} THEN 'pending'
                WHEN lock_owner IS NULL AND last_error IS NOT NULL THEN 'retrying' WHEN next_attempt_at <= {now} THEN 'pending'
                WHEN lock_owner IS NOT NULL THEN 'claimed' ELSE 'scheduled' END AS stage
    FROM {outbox}record {by:{index}record_pending} WHERE status = {given} AND partition_no IN ({partitions}) LIMIT {candidates}
) r WHERE stage = {reason} AND id > $1 AND {matching}
