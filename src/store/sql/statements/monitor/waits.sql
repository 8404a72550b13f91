-- As the census, but of all records of a slice that a worker has delayed.
SELECT stage, handler, count(*), {age:min(next_attempt_at)}, span, {age:min(created_at)},
       min(CASE WHEN last_error NOT IN ({deferred}) THEN id END), count(CASE WHEN {exhausted} THEN 1 END) FROM (
    SELECT id, handler, last_error, coalesce(waiting_since, created_at) AS created_at, next_attempt_at,
           CASE WHEN next_attempt_at <= {ago:0} THEN 'due' WHEN next_attempt_at <= {later:600000000} THEN 'soon' ELSE 'later' END AS span,
           CASE WHEN {throttled} AND next_attempt_at > {ago:0} THEN 'throttled' ELSE {stage:FALSE} END AS stage
    FROM {outbox}record {by:{index}record_pending}
    WHERE partition_no IN ({partitions}) AND status = 4 AND next_attempt_at <= {ago:({given})}
      AND lock_owner IS NULL AND last_error IS NOT NULL
) r GROUP BY stage, handler, span
