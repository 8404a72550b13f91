-- By handler, the retrying records that stop a lane, and those of them that are in slow retries.
SELECT l.handler, count(*), count(CASE WHEN {exhausted} THEN 1 END) FROM (
    SELECT DISTINCT record_id FROM {outbox}lane WHERE reason = 'retrying' LIMIT {limit}
) s {lookup:{outbox}record by l.id = s.record_id}
WHERE l.status + 0 = 4 AND l.last_error <> {deferred} GROUP BY l.handler
