-- In claimed mode the report is also the only sign of life.
UPDATE {outbox}instance {by:PRIMARY}
SET report = $1, reported_at = {now}, last_beat_at = CASE WHEN state = 'CLAIMING' THEN {now} ELSE last_beat_at END
WHERE instance_id = $2
