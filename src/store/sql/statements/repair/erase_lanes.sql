-- The lanes of an erased key, unless they hold records that have come since.
{delete:lane by PRIMARY} WHERE partition_no IN ({partitions}) AND record_key = $1 AND NOT EXISTS (
    SELECT 1 FROM {outbox}record WHERE partition_no IN ({partitions}) AND status = 3 AND record_key = $2)
AND (SELECT id FROM {outbox}record {by:PRIMARY} WHERE id = record_id AND status + 0 IN (2, 4)) IS NULL
