-- A record that is pending, due or claimed. Reads the whole table.
SELECT id FROM {outbox}record
WHERE status = 0 OR status = 4 AND (next_attempt_at <= {now} OR lock_owner IS NOT NULL) LIMIT 1
