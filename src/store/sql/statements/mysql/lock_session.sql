-- Takes a session lock. Returns what check_locks identifies the session by, or null. Returns -1 on OceanBase, where the
-- lock would outlive its session.
SELECT {int:CASE WHEN version() LIKE '%OceanBase%' THEN -1 WHEN GET_LOCK('keylane-{key}', 0) = 1 THEN {key} END}
