-- The next rates, each with the microseconds since its reservations have ended.
SELECT name, {epoch:{now}} - reserved_until FROM {outbox}rate WHERE name > {key} ORDER BY name LIMIT {limit}
