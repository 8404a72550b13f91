-- The held records in some ranges that wait behind these records, each with its stopping record.
SELECT h.id, l.record_id FROM {outbox}record h FORCE INDEX ({index}record_pending)
STRAIGHT_JOIN {outbox}lane l FORCE INDEX (PRIMARY)
  ON l.partition_no = h.partition_no AND l.record_key = h.record_key AND l.handler = h.handler
WHERE ({matching}) AND l.record_id IN ({ids})
