-- Lanes in which due records wait: handler, stopping record and duration. First the oldest of each handler and reason
-- among the first lanes, then those of the listed records, which may lie beyond many blocked lanes.
SELECT handler, min(record_id), {age:min(since)} FROM (
    SELECT handler, reason, record_id, held, since FROM {outbox}lane {by:{index}lane_record} ORDER BY record_id LIMIT {limit}
) l WHERE reason = 'retrying' OR reason = 'blocked' AND held > 0 GROUP BY handler, reason
UNION ALL SELECT handler, record_id, {age:since} FROM {outbox}lane {by:{index}lane_record}
WHERE record_id IN ({ids}) AND reason = 'retrying'
