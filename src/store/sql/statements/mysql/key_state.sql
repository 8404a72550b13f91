-- The state of a key in one snapshot: the last id of the table, the work that was found, how many pending and delayed
-- records were searched, and the failed record that blocks the key. Held records always have a stopped lane.
SELECT (SELECT max(id) FROM {outbox}record), {int:l.stops + p.of_key + d.of_key}, {int:p.searched}, {int:d.searched}, l.blocked_by
FROM (
    SELECT count(*) AS stops, min(CASE WHEN reason = 'blocked' THEN record_id END) AS blocked_by
    FROM {outbox}lane WHERE record_key = $1 AND partition_no = $2
) l, (
    SELECT count(*) AS searched, count(CASE WHEN record_key = $3 THEN 1 END) AS of_key FROM (
        SELECT id, record_key FROM {outbox}record FORCE INDEX ({index}record_pending)
        WHERE partition_no = $4 AND status = 0 AND next_attempt_at IS NULL
        ORDER BY partition_no, status, next_attempt_at, id LIMIT {limit}
    ) w WHERE id <= $5
) p, (
    -- No index has the keys of delayed records. Those that are due much later do not make the search incomplete.
    SELECT count(CASE WHEN next_attempt_at <= {later:{lease}} THEN 1 END) AS searched,
           count(CASE WHEN record_key = $6 AND id <= $7 AND is_active THEN 1 END) AS of_key FROM (
        SELECT id, record_key, next_attempt_at,
               (attempts > 0 OR last_error IS NOT NULL OR lock_owner IS NOT NULL OR next_attempt_at <= {now}) AS is_active
        FROM {outbox}record FORCE INDEX ({index}record_pending) WHERE partition_no = $8 AND status = 4
        ORDER BY partition_no, status, next_attempt_at, id LIMIT {limit}
    ) w
) d
