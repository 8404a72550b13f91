-- Whether each declared lock is held. No rows if a proxy has replaced the session.
SELECT instance_id, beat, session_lock, {int:IS_USED_LOCK(concat('keylane-', session_lock)) IS NOT NULL}
FROM {outbox}instance
WHERE state IN ('ACTIVE', 'DRAINING') AND IS_USED_LOCK(concat('keylane-', {int:$1})) = CONNECTION_ID()
