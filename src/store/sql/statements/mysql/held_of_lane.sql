-- The first held records of a partition in their order, and whether each is of a lane that the record has stopped.
SELECT {ids}, h.id, EXISTS (
    SELECT 1 FROM {outbox}lane l FORCE INDEX (PRIMARY)
    WHERE l.partition_no = h.partition_no AND l.record_key = h.record_key AND l.handler = h.handler AND l.record_id IN ({ids}))
FROM {outbox}record h FORCE INDEX ({index}record_pending)
WHERE h.partition_no IN ({partitions}) AND h.status = 3 AND h.next_attempt_at IS NULL AND h.id > {from}
ORDER BY h.partition_no, h.id LIMIT {limit}
