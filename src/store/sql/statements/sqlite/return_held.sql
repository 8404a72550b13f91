-- The held records of the lanes that these records have stopped are pending again; their ids keep their order.
UPDATE {outbox}record SET status = 0 WHERE id IN (
    SELECT h.id FROM {outbox}lane l CROSS JOIN {outbox}record h
    WHERE l.record_id IN ({ids})
      AND h.partition_no = l.partition_no AND h.status = 3 AND h.record_key = l.record_key AND h.handler = l.handler)
