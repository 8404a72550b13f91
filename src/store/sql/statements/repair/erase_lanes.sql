-- The lanes of an erased key, unless they hold records that have come since.
DELETE FROM {outbox}lane WHERE partition_no IN ({partitions}) AND record_key = $1 AND NOT EXISTS (
    SELECT 1 FROM {outbox}record WHERE partition_no IN ({partitions}) AND status IN (2, 3, 4) AND record_key = $2)
