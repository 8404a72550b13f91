-- Takes a session lock. Returns what check_locks identifies the session by, or null.
SELECT {int:CASE WHEN GET_LOCK('keylane-{key}', 0) = 1 THEN {key} END}
