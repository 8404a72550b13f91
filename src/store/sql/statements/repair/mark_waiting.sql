-- Starts the wait of failed records that are retried, and of delayed ones that fail for the first time, are held or are claimed.
UPDATE {outbox}record {by:PRIMARY} SET waiting_since = {now}
WHERE id IN ({ids}) AND (status + 0 = 2 OR status + 0 = 4 AND last_error IS NULL)
