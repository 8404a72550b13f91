-- The first pending record of each partition.
SELECT (SELECT o.id FROM {outbox}record o FORCE INDEX ({index}record_pending)
        WHERE o.partition_no = p.partition_no AND o.status = 0 AND o.next_attempt_at IS NULL
        ORDER BY o.partition_no, o.id LIMIT 1)
FROM {outbox}partition p WHERE p.partition_no >= 0
