-- Reserves {given} microseconds of a shared rate, which begin at most {from} microseconds ago. Returns the time until they end.
-- Reservations that end over {to} microseconds from now are dropped.
-- A reservation is soon used up, so the commit does not wait for the disk.
SET LOCAL synchronous_commit = off;
INSERT INTO {outbox}rate AS r (name, reserved_until) VALUES ({key}, {epoch:{now}} - {from} + {given})
ON CONFLICT (name) DO UPDATE SET reserved_until =
    greatest(CASE WHEN r.reserved_until > {epoch:{now}} + {to} THEN 0 ELSE r.reserved_until END, {epoch:{now}} - {from}) + {given}
RETURNING reserved_until - {epoch:{now}}
