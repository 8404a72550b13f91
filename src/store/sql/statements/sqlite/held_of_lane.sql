-- The first held records of each lane that a record has stopped.
SELECT l.record_id, x.id, 1 FROM {outbox}lane l CROSS JOIN {outbox}record x
WHERE l.record_id IN ({ids}) AND x.id IN (
    SELECT h.id FROM {outbox}record h
    WHERE h.partition_no = l.partition_no AND h.status = 3 AND h.record_key = l.record_key AND h.handler = l.handler
      AND h.id > {from}
    ORDER BY h.id LIMIT {limit})
