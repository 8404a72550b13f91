-- Waits for a lock on the whole archive. It changes no row.
UPDATE {outbox}archive SET attempts = 0 WHERE 1 = 0
