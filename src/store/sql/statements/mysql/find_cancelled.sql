-- The records of events of which none is due yet, among the delayed records of a partition, each with its dedup key if that
-- is still there and its own: a DELETE of a missing key would lock the keys beside it. The statement itself takes no locks,
-- because it would lock each row that it passes.
SELECT r.id, d.dedup_key, CAST(r.created_at AS CHAR) FROM (
    SELECT id, dedup_key, created_at, attempts = 0 AND last_error IS NULL AND lock_owner IS NULL AS is_untried,
           min(next_attempt_at) OVER (PARTITION BY event_id) AS due_at
    FROM {outbox}record FORCE INDEX ({index}record_pending)
    WHERE partition_no = $1 AND status = 4 AND record_key = $2 AND {named}
) r
LEFT JOIN {outbox}dedup d FORCE INDEX (PRIMARY) ON d.dedup_key = r.dedup_key AND d.created_at <= r.created_at
WHERE r.is_untried AND r.due_at > {now}
