-- Fails unless migration 9 has run. Reads no row.
SELECT shared_by FROM {outbox}dedup WHERE 1 = 0
