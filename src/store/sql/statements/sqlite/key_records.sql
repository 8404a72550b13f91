-- The newest records of a key up to the id {to}, in one snapshot, so that none is missed while its status changes. Kept ones
-- are sought among the ids {matching}.
WITH x AS (SELECT $1 AS k)
SELECT r.id, r.event_id, r.handler, r.record_type, {int:r.attempts}, r.last_error, {age:r.created_at}, {age:r.completed_at},
       {int:r.undelivered}, {int:r.status}, {age:r.next_attempt_at}, r.lock_owner
FROM (
    SELECT * FROM (
        SELECT id FROM {outbox}record INDEXED BY {index}record_pending
        WHERE partition_no = {partitions} AND status = 0 AND record_key = (SELECT k FROM x) AND id <= {to}{events}
        ORDER BY id DESC LIMIT {limit})
    UNION ALL
    SELECT * FROM (
        SELECT id FROM {outbox}record
        WHERE partition_no = {partitions} AND status = 1 AND record_key = (SELECT k FROM x) AND id {matching}{events}
        ORDER BY id DESC LIMIT {limit})
    UNION ALL
    SELECT id FROM {outbox}record INDEXED BY {index}record_failed
    WHERE status = 2 AND record_key = (SELECT k FROM x) AND id <= {to}{events}
    UNION ALL
    SELECT id FROM {outbox}record INDEXED BY {index}record_held
    WHERE partition_no = {partitions} AND status = 3 AND record_key = (SELECT k FROM x) AND id <= {to}{events}
    UNION ALL
    SELECT id FROM {outbox}record INDEXED BY {index}record_delayed_key
    WHERE partition_no = {partitions} AND status = 4 AND record_key = (SELECT k FROM x) AND id <= {to}{events}
    ORDER BY 1 DESC LIMIT {limit}
) found CROSS JOIN {outbox}record r ON r.id = found.id
