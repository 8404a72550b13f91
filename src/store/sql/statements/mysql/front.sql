-- The first pending and delayed records of the partition {from}.
SELECT * FROM (
    SELECT o.id, o.record_key, o.handler, {int:o.status} FROM {outbox}record o FORCE INDEX ({index}record_pending)
    WHERE o.partition_no = {from} AND o.status = 0 AND o.next_attempt_at IS NULL ORDER BY o.partition_no, o.id LIMIT {limit}
) p UNION ALL SELECT * FROM (
    SELECT o.id, o.record_key, o.handler, {int:o.status} FROM {outbox}record o FORCE INDEX ({index}record_pending)
    WHERE o.partition_no = {from} AND o.status = 4 ORDER BY o.partition_no, o.status, o.next_attempt_at, o.id LIMIT {limit}
) d
