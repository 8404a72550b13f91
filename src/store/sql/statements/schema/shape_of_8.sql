-- Fails unless the last step of migration 8 has run. Reads no row.
SELECT undelivered FROM {outbox}archive WHERE 1 = 0
