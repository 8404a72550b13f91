-- Stopped lanes by reason. The rows of a group count once, and a lane that waits for its turn does not count.
SELECT reason, count(DISTINCT record_id) FROM {outbox}lane l WHERE (reason <> 'retrying'
    OR coalesce((SELECT r.last_error FROM {outbox}record r {by:PRIMARY} WHERE r.id = l.record_id), '') NOT IN ({deferred}))
GROUP BY reason
