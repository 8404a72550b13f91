-- The work of some keys in one snapshot: their stops, and their first records that are pending, due, claimed or awaiting a
-- retry. The row without a key has the last id of the table.
SELECT record_key, record_id, reason FROM {outbox}lane FORCE INDEX (PRIMARY)
WHERE (partition_no, record_key) IN ({rows})
UNION ALL
SELECT r.record_key, min(r.id), NULL FROM {outbox}record r FORCE INDEX ({index}record_pending)
WHERE r.partition_no IN ({partitions}) AND r.status IN (0, 4) AND CONCAT(r.record_key) IN ({keys})
  AND (r.status = 0 OR r.attempts > 0 OR r.last_error IS NOT NULL OR r.lock_owner IS NOT NULL OR r.next_attempt_at <= {now})
GROUP BY r.record_key
UNION ALL
SELECT NULL, max(id), NULL FROM {outbox}record
