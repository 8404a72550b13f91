-- The declared locks. Whether each is held is read from its file afterwards.
SELECT instance_id, beat, session_lock, 0 FROM {outbox}instance WHERE state IN ('ACTIVE', 'DRAINING')
