-- The tracked calls of records that no longer exist. If this was a condition of the DELETE, the DELETE would wait on
-- MySQL and MariaDB for each transaction that locks such a record, for example one that cancels it.
-- NOT EXISTS could be planned as a join that reads all records.
SELECT s.record_id FROM {outbox}start s {by:{index}start_partition}
WHERE s.partition_no IN ({partitions}) AND (SELECT 1 FROM {outbox}record r {by:PRIMARY} WHERE r.id = s.record_id
      AND (s.tracked_at IS NULL OR r.created_at <= s.tracked_at)) IS NULL
