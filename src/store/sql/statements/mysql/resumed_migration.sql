-- An interrupted migration has been completed.
UPDATE {outbox}migration SET success = TRUE WHERE version = $1
