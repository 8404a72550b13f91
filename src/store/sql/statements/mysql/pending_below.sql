-- A row, if more than {limit} records below the first id of a scan are pending. It reads the index alone.
SELECT id FROM {outbox}record FORCE INDEX ({index}record_pending)
WHERE partition_no IN ({partitions}) AND status = 0 AND next_attempt_at IS NULL AND id < {to} LIMIT 1 OFFSET {limit}
