-- A row if the procedures take every event with a dedup key for a duplicate when a trigger calls them. Their text decides,
-- or else the version, if this user may not read it. {given} is the database.
SELECT schema_version FROM {outbox}meta WHERE id = 1 AND version() LIKE '%MariaDB%' AND coalesce((
    SELECT max(routine_definition REGEXP 'dedup [(][a-z_, ]+[)] VALUES') FROM information_schema.routines
    WHERE routine_schema = {given} AND routine_name IN ('{index}schedule_raw', '{index}schedule_event') AND routine_definition <> ''
), schema_version BETWEEN 7 AND 9)
