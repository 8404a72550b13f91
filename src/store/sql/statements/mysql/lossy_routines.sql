-- A row if the procedures take every event with a dedup key for a duplicate when a trigger calls them.
SELECT schema_version FROM {outbox}meta WHERE id = 1 AND schema_version BETWEEN 7 AND 9 AND version() LIKE '%MariaDB%'
