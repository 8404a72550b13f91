-- The lanes of these records stop, each with the first of its records. {counts} maps a throttled one to its account.
-- NOT EXISTS could be planned as a join that reads all lanes.
INSERT INTO {outbox}lane (partition_no, record_key, handler, reason, record_id, released_to)
SELECT r.partition_no, r.record_key, r.handler, {reason}, min(r.id), CASE min(r.id) {counts} ELSE 0 END
FROM {outbox}record r {by:PRIMARY}
WHERE r.id IN ({ids}) AND
      (SELECT 1 FROM {outbox}lane l {by:PRIMARY}
       WHERE l.partition_no = r.partition_no AND l.record_key = r.record_key AND l.handler = r.handler) IS NULL
GROUP BY r.partition_no, r.record_key, r.handler
