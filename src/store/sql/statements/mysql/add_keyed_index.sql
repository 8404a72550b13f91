-- The first statement of migration 8.
ALTER TABLE {outbox}record ADD KEY {index}record_keyed (partition_no, status, next_attempt_at, id, record_key)
