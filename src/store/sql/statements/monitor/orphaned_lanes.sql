-- Stops whose record is gone. A row of another key, or a pending row newer than the stop, only has the same id. A join
-- could be planned as a walk over all records.
SELECT l.record_id FROM {outbox}lane l {by:{index}lane_record}
WHERE l.reason <> 'releasing' AND {matching}
GROUP BY l.record_id HAVING count((
    SELECT 1 FROM {outbox}record r {by:PRIMARY}
    WHERE r.id = l.record_id AND r.record_key = l.record_key AND (r.status <> 0 OR r.created_at <= l.since))) = 0
