-- The first pending record of each partition. With a range instead of an equality, the primary key cannot
-- provide the order, whatever the statistics say.
SELECT (SELECT o.id FROM {outbox}record o
        WHERE o.partition_no BETWEEN p.partition_no AND p.partition_no AND o.status = 0
        ORDER BY o.partition_no, o.id LIMIT 1)
FROM {outbox}partition p WHERE p.partition_no >= 0
