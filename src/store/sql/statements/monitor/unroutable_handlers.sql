-- The handlers with unroutable lanes in a window of the stops, and the longest wait of each.
SELECT l.handler, {age:min(l.since)} FROM {outbox}lane l {by:{index}lane_record}
WHERE l.reason = 'unroutable' AND {matching} GROUP BY l.handler ORDER BY l.handler LIMIT 100
