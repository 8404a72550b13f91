-- Cancels the locked records of events of which still none is due. The grouping makes the server copy the subquery's
-- result, without which it refuses to read the table that it deletes from.
{delete:record by PRIMARY} WHERE id IN ({ids}) AND status = 4 AND attempts = 0 AND last_error IS NULL
  AND lock_owner IS NULL AND event_id IN (SELECT event_id FROM (
    SELECT event_id FROM {outbox}record FORCE INDEX (PRIMARY) WHERE id IN ({ids})
    GROUP BY event_id HAVING min(next_attempt_at) > {now}) not_due)
