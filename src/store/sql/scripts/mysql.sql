-- Each statement commits by itself. A client may continue after an error, so errors are counted, and the version is set
-- only if there were none. After a failure, `keylane migrate` completes the migration.
SET @keylane_errors = 0;
SET @keylane_errors = (SELECT count(*) FROM {outbox}meta WHERE schema_version <> {previous});
SET sql_mode = IF(@keylane_errors = 0, @@sql_mode, 'migration {number} needs version {previous} in {index}meta');
{steps}
{set_version}
