-- The newest records of a key up to the id {to}, in one snapshot, so that none is missed while its status changes. Kept ones
-- are sought among the ids {matching}.
SELECT r.id, r.event_id, r.handler, r.record_type, {int:r.attempts}, r.last_error, {age:r.created_at}, {age:r.completed_at},
       {int:r.undelivered}, {int:r.status}, {age:r.next_attempt_at}, r.lock_owner
FROM (
    (SELECT id FROM {outbox}record FORCE INDEX ({index}record_pending)
     WHERE partition_no = {partitions} AND status IN (0, 2, 3, 4) AND record_key = $1 AND id <= {to}{events}
     ORDER BY id DESC LIMIT {limit})
    UNION ALL
    (SELECT id FROM {outbox}record FORCE INDEX ({index}record_pending)
     WHERE partition_no = {partitions} AND status = 1 AND next_attempt_at IS NULL AND record_key = $2 AND id {matching}{events}
     ORDER BY id DESC LIMIT {limit})
) k STRAIGHT_JOIN {outbox}record r FORCE INDEX (PRIMARY) ON r.id = k.id ORDER BY r.id DESC LIMIT {limit}
