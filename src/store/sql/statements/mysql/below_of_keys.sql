-- As below_by_partition, of some keys. They are compared in the index, as in first_passed.
SELECT id FROM {outbox}record FORCE INDEX ({index}record_pending)
WHERE partition_no IN ({partitions}) AND status = 0 AND next_attempt_at IS NULL AND id < {to}
  AND CONCAT(record_key) IN ({keys}){handlers}
