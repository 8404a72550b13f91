-- 1 if this session may build an index. A concurrent build waits for all older snapshots, so a session that waited for it, or for
-- this lock, would deadlock with it. A DBA's build does not take the lock.
SELECT CASE WHEN EXISTS (
    SELECT FROM pg_stat_progress_create_index JOIN pg_locks USING (pid) WHERE datname = current_database()
       AND relation IN ('{outbox}record'::regclass, '{outbox}archive'::regclass, '{outbox}dead_letter'::regclass)
) THEN 0 ELSE pg_try_advisory_lock(8, '{outbox}record'::regclass::oid::int4)::int4 END::int8
