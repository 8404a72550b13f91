-- Reserves {given} microseconds of a shared rate, which begin at most {from} microseconds ago. Returns the time until they end.
-- Reservations that end over {to} microseconds from now are dropped.
INSERT INTO {outbox}rate (name, reserved_until) VALUES ({key}, {now} - {from} + {given})
ON CONFLICT (name) DO UPDATE SET reserved_until =
    max(CASE WHEN reserved_until > {now} + {to} THEN 0 ELSE reserved_until END, {now} - {from}) + {given}
RETURNING reserved_until - {now}
