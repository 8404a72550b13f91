-- The first held records of each lane that a record has stopped. With a range instead of an equality, the primary key cannot
-- provide the order, whatever the statistics say.
SELECT l.record_id, x.id, 1 FROM {outbox}lane l CROSS JOIN LATERAL (
    SELECT h.id FROM {outbox}record h
    WHERE h.partition_no = l.partition_no AND h.status = 3 AND h.record_key = l.record_key
      AND h.handler BETWEEN l.handler AND l.handler AND h.id > {from}
    ORDER BY h.handler, h.id LIMIT {limit}) x
WHERE l.record_id IN ({ids})
