-- The last record in a range of ids that is pending or due, and does not wait behind another. The additions keep the
-- planner on the primary key, where the range limits the work.
SELECT r.id FROM {outbox}record r {by:PRIMARY}
WHERE r.id > {from} AND r.id <= {to} AND r.partition_no + 0 IN ({partitions}) AND r.id NOT IN ({skip}){handlers}
  AND (r.status + 0 = 0 OR r.status + 0 = 4 AND r.next_attempt_at <= {now} AND r.lock_crashes IS NULL)
  AND coalesce((SELECT l.record_id FROM {outbox}lane l {by:PRIMARY}
                WHERE l.partition_no = r.partition_no AND l.record_key = r.record_key AND l.handler = r.handler
                  AND l.reason <> 'releasing'), r.id) = r.id
ORDER BY r.id DESC LIMIT 1
