-- Fails unless the last step of migration 12 has run. Reads no row.
SELECT last_error FROM {outbox}archive WHERE 1 = 0
