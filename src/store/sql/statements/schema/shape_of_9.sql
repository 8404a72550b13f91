-- Fails unless migration 9 has run. Reads no row.
SELECT failing_since, shared_by FROM {outbox}record, {outbox}dedup WHERE 1 = 0
