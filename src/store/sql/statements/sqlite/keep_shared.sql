-- Counts cancelled records against a dedup key that other events still share.
UPDATE {outbox}dedup SET shared_by = shared_by - {returned} WHERE dedup_key = $1 AND created_at <= $2
