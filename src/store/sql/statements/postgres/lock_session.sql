-- Takes a session lock. Returns what check_locks identifies the session by, or null.
SELECT CASE WHEN pg_try_advisory_lock({key}) THEN pg_backend_pid()::int8 END
