-- Waits for a lock on the whole table of records, which a locking read may pass. It changes no row.
UPDATE {outbox}record SET attempts = 0 WHERE 1 = 0
