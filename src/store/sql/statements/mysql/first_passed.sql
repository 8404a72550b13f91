-- For the keys of some records, the first record of each handler that is pending or due for its first attempt, outside of
-- a list. No index finds pending records by key, so it reads those of the partitions.
SELECT min(r.id), {int:r.partition_no}, r.record_key, r.handler
FROM {outbox}record r FORCE INDEX ({index}record_pending)
STRAIGHT_JOIN (SELECT DISTINCT record_key FROM {outbox}record FORCE INDEX (PRIMARY) WHERE id IN ({ids})) k
  ON k.record_key = r.record_key
WHERE r.partition_no IN ({partitions}) AND r.id < {to} AND r.id + 0 NOT IN ({skip})
  AND (r.status = 0 AND r.next_attempt_at IS NULL OR r.status = 4 AND r.next_attempt_at <= {now} AND r.last_error IS NULL)
GROUP BY r.partition_no, r.record_key, r.handler
