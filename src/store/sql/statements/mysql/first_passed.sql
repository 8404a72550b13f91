-- For the keys of some records, the first pending record of each handler outside of a list. No index finds pending
-- records by key, so it reads those of the partitions.
SELECT min(r.id), {int:r.partition_no}, r.record_key, r.handler
FROM {outbox}record r FORCE INDEX ({index}record_pending)
STRAIGHT_JOIN (SELECT DISTINCT record_key FROM {outbox}record FORCE INDEX (PRIMARY) WHERE id IN ({ids})) k
  ON k.record_key = r.record_key
WHERE r.partition_no IN ({partitions}) AND r.status = 0 AND r.next_attempt_at IS NULL AND r.id < {to}
  AND r.id + 0 NOT IN ({skip})
GROUP BY r.partition_no, r.record_key, r.handler
