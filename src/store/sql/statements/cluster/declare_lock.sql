-- Declares a session lock, or withdraws one. Both parameters with a key have the same value.
UPDATE {outbox}instance {by:PRIMARY} SET session_lock = $1, beat = beat + 1
WHERE instance_id = $2 AND session_lock <= $3 AND state IN ('ACTIVE', 'DRAINING')
