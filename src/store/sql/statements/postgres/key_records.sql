-- The newest records of a key up to the id {to}, in one snapshot, so that none is missed while its status changes. Kept ones
-- are sought among the ids {matching}. The ranges and orders pin the indexes that have the hash, and the sums avoid the primary key.
SELECT r.id, r.event_id, r.handler, r.record_type, {int:r.attempts}, r.last_error, {age:r.created_at}, {age:r.completed_at},
       {int:r.undelivered}, {int:r.status}, {age:r.next_attempt_at}, r.lock_owner
FROM (
    (SELECT * FROM {outbox}record
     WHERE partition_no BETWEEN {partitions} AND {partitions} AND status = 0 AND hashtext(record_key) = hashtext($1)
       AND record_key = $1 AND id + 0 <= {to}{events} ORDER BY partition_no DESC, id DESC LIMIT {limit})
    UNION ALL
    (SELECT * FROM {outbox}record
     WHERE partition_no BETWEEN {partitions} AND {partitions} AND status = 1 AND hashtext(record_key) = hashtext($1)
       AND record_key = $1 AND id {matching}{events} ORDER BY partition_no DESC, id DESC LIMIT {limit})
    UNION ALL
    SELECT * FROM {outbox}record WHERE status = 2 AND record_key = $1 AND id + 0 <= {to}{events}
    UNION ALL
    SELECT * FROM {outbox}record WHERE partition_no = {partitions} AND status = 3 AND record_key = $1 AND id + 0 <= {to}{events}
    UNION ALL
    SELECT * FROM {outbox}record WHERE partition_no = {partitions} AND status = 4 AND record_key = $1 AND id + 0 <= {to}{events}
) r ORDER BY r.id + 0 DESC LIMIT {limit}
