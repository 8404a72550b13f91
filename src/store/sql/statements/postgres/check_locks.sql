-- Whether each declared lock is held. The test is a shared lock, so that observers do not mistake each other for the
-- holder, and it never waits. No rows if a proxy has replaced the session.
SELECT instance_id, beat, session_lock,
       CASE WHEN session_lock = 0 THEN 0 WHEN pg_try_advisory_xact_lock_shared(session_lock) THEN 0 ELSE 1 END::int8
FROM {outbox}instance WHERE state IN ('ACTIVE', 'DRAINING') AND pg_backend_pid()::int8 = $1
