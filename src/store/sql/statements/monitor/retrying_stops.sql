-- By handler, the retrying records that stop one of the first lanes, and those of them that are in slow retries.
SELECT l.handler, count(*), count(CASE WHEN {exhausted} THEN 1 END) FROM (
    SELECT DISTINCT record_id FROM (
        SELECT reason, record_id FROM {outbox}lane {by:{index}lane_record} ORDER BY record_id LIMIT {limit}
    ) w WHERE reason = 'retrying'
) s {lookup:{outbox}record by l.id = s.record_id}
WHERE l.status + 0 = 4 AND l.last_error NOT IN ({deferred}) GROUP BY l.handler
