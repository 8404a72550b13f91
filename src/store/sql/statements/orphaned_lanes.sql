-- Stops whose record is gone. A row of another key, or a pending row newer than the stop, only has the same id.
SELECT l.record_id FROM {outbox}lane l {by:{index}lane_record}
LEFT JOIN {outbox}record r {by:PRIMARY} ON r.id = l.record_id AND r.record_key = l.record_key
     AND (r.status <> 0 OR r.created_at <= l.since)
WHERE l.reason <> 'releasing' AND {matching}
GROUP BY l.record_id HAVING count(r.id) = 0
