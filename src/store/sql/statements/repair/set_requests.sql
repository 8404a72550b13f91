-- Runs after count_change has locked the row.
UPDATE {outbox}meta SET requests = $1 WHERE id = 1
