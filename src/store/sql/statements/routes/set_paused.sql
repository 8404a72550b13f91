-- Runs after count_change has locked the row.
UPDATE {outbox}meta SET paused = $1 WHERE id = 1
