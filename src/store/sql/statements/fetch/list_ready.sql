-- The records in a range of ids that are pending or due, without their content. The additions keep the planner on the
-- primary key, where the range limits the work.
SELECT id, {int:partition_no}, record_key, handler FROM {outbox}record {by:PRIMARY}
WHERE id >= {from} AND id <= {to} AND partition_no + 0 IN ({partitions}){handlers}
  AND (status + 0 = 0 OR status + 0 = 4 AND next_attempt_at <= {now})
ORDER BY id LIMIT {limit}
