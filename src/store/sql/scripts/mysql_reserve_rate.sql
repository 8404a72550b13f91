-- Reserves {given} microseconds of a shared rate, which begin at most {from} microseconds ago. Returns the time until they end.
-- Reservations that end over {to} microseconds from now are dropped.
-- The insert takes the lock, because a statement reads the clock before it waits.
INSERT INTO {outbox}rate (name, reserved_until) VALUES ({key}, 0) ON DUPLICATE KEY UPDATE name = name;
UPDATE {outbox}rate
SET reserved_until = GREATEST(IF(reserved_until > {epoch:{now}} + {to}, 0, reserved_until), {epoch:{now}} - {from}) + {given}
WHERE name = {key};
SELECT reserved_until - {epoch:{now}} FROM {outbox}rate WHERE name = {key}
