-- Reserves {given} microseconds of a shared rate, which begin at most {from} microseconds ago. Returns the time until they end.
-- Reservations that end over {to} microseconds from now are dropped.
INSERT INTO {outbox}rate AS r (name, reserved_until) VALUES ({key}, {epoch:{now}} - {from} + {given})
ON CONFLICT (name) DO UPDATE SET reserved_until =
    greatest(CASE WHEN r.reserved_until > {epoch:{now}} + {to} THEN 0 ELSE r.reserved_until END, {epoch:{now}} - {from}) + {given}
RETURNING reserved_until - {epoch:{now}}
