-- The held records of the lanes that these records have stopped are pending again; their ids keep their order.
-- OFFSET keeps the planner from reading all held records for a join.
UPDATE {outbox}record SET status = 0 WHERE status + 0 = 3 AND id = ANY (ARRAY(
    SELECT x.id FROM {outbox}lane l CROSS JOIN LATERAL (
        SELECT h.id FROM {outbox}record h
        WHERE h.partition_no = l.partition_no AND h.status = 3 AND h.record_key = l.record_key AND h.handler = l.handler OFFSET 0) x
    WHERE l.record_id IN ({ids})))
