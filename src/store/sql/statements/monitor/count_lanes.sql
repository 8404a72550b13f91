-- Stopped lanes by reason. The rows of a group count once.
SELECT reason, count(DISTINCT record_id) FROM {outbox}lane GROUP BY reason
