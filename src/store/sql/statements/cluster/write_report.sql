-- In claimed mode, and after an ejection, the report is also the only sign of life, and keeps the row from being purged.
UPDATE {outbox}instance {by:PRIMARY}
SET report = $1, reported_at = {now},
    last_beat_at = CASE WHEN state IN ('CLAIMING', 'STOPPED') THEN {now} ELSE last_beat_at END
WHERE instance_id = $2
