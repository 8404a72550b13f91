-- The number of partition rows, and how the tables assign keys to partitions.
SELECT (SELECT count(*) FROM {outbox}partition WHERE partition_no BETWEEN 0 AND 255), partition_count, partition_hash
FROM {outbox}meta WHERE id = 1
