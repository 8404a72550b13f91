-- Of these records, the first of each lane that has no row: it is held behind another handler of its group.
-- NOT EXISTS could be planned as a join that reads all lanes.
SELECT min(r.id) FROM {outbox}record r {by:PRIMARY}
WHERE r.id IN ({ids}) AND
      (SELECT 1 FROM {outbox}lane l {by:PRIMARY}
       WHERE l.partition_no = r.partition_no AND l.record_key = r.record_key AND l.handler = r.handler) IS NULL
GROUP BY r.partition_no, r.record_key, r.handler
