-- Fails unless the last step of migration 8 has run. Reads no row.
SELECT by_fallback FROM {outbox}archive WHERE 1 = 0
