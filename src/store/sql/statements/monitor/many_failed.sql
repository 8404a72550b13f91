-- A row if there are more than 10,000 failed records.
SELECT id FROM {outbox}record {by:{index}record_pending} WHERE status = 2 AND partition_no IN ({partitions}) LIMIT 1 OFFSET 10000
