-- The mode and the paused handlers.
SELECT mode, paused FROM {outbox}meta WHERE id = 1
