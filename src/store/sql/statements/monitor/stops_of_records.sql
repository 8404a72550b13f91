-- How many records each of these holds up, and for how long, as in stopped_lanes. One row of a group's stop counts all of its records.
SELECT l.record_id, max(l.held), {age:min(coalesce(r.waiting_since, r.created_at, l.since))}
FROM {outbox}lane l {by:{index}lane_record} LEFT JOIN {outbox}record r {by:PRIMARY} ON r.id = l.record_id AND l.reason = 'unroutable'
WHERE l.record_id IN ({ids}) AND l.reason <> 'releasing' GROUP BY l.record_id
