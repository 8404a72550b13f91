-- These records are due now, if this instance owns them, its fence is open, and this is the server on which it has joined.
-- The first subquery gives all the same time.
UPDATE {outbox}record {by:PRIMARY} SET next_attempt_at = (SELECT {now})
WHERE id IN ({ids}) AND status + 0 = 4 AND next_attempt_at > {now} AND {server} = {home}
  AND (SELECT p.owner FROM {outbox}partition p {by:PRIMARY} WHERE p.partition_no = {outbox}record.partition_no) = {instance}
  AND (SELECT f.counter FROM {outbox}fence f {by:PRIMARY} WHERE f.instance_id = {instance} AND f.slot = 0) >= 0
