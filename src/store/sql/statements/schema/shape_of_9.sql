-- Fails unless migration 9 has run. Reads no row.
SELECT failing_since FROM {outbox}record WHERE 1 = 0
