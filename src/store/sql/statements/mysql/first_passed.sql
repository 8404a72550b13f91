-- For the keys of some records, the first record of each handler that is pending or due for its first attempt, outside of
-- a list. The keys are compared in the index. CONCAT keeps the optimizer from making a range of each.
SELECT min(r.id), {int:r.partition_no}, r.record_key, r.handler
FROM {outbox}record r FORCE INDEX ({index}record_pending)
WHERE r.partition_no IN ({partitions}) AND CONCAT(r.record_key) IN ({keys}) AND r.id < {to} AND r.id + 0 NOT IN ({skip})
  AND (r.status = 0 AND r.next_attempt_at IS NULL OR r.status = 4 AND r.next_attempt_at <= {now} AND r.last_error IS NULL)
GROUP BY r.partition_no, r.record_key, r.handler
