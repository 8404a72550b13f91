-- The lanes of the handlers {members} leave these stops for stops of their own, which are named by the negated ids. Each row takes the count
-- of its whole stop from {counts}; that comes first, because MySQL assigns in this order.
UPDATE {outbox}lane {by:{index}lane_record}
SET held = CASE record_id {counts} ELSE held END, record_id = CASE WHEN handler IN ({members}) THEN -record_id ELSE record_id END
WHERE record_id IN ({ids})
