-- The handlers and types with unroutable lanes in a window of the stops, and the longest wait of each. A group has a row
-- for each member, and only that of the record's handler gets the type.
SELECT s.handler, s.record_type, {age:min(s.since)} FROM (
    SELECT l.handler, l.since,
           (SELECT r.record_type FROM {outbox}record r {by:PRIMARY} WHERE r.id = l.record_id AND r.handler = l.handler) AS record_type
    FROM {outbox}lane l {by:{index}lane_record} WHERE l.reason = 'unroutable' AND {matching}
) s GROUP BY s.handler, s.record_type
