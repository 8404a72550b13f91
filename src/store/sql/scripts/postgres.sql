-- One statement, so it takes effect as a whole or not at all, in any client and within any transaction.
DO $migration$
DECLARE
    keylane_search_path CONSTANT text := current_setting('search_path');
BEGIN
IF (SELECT schema_version FROM {outbox}meta) <> {previous} THEN RAISE 'migration {number} needs version {previous} in {index}meta'; END IF;
{enter_schema}
{steps}
{set_version}
PERFORM set_config('search_path', keylane_search_path, true);
END
$migration$;
