-- The last id drawn, and the highest id above it. The sequence is read after the snapshot is taken, so a concurrent
-- insert is never ahead of it.
SELECT s.drawn, {max_id:{outbox}record WHERE id > s.drawn}
FROM (SELECT last_value - (NOT is_called)::int AS drawn FROM {outbox}record_id_seq) s
