-- The sqlite3 shell continues after an error, so the steps are verified at the end, and rolled back if one has failed.
SAVEPOINT keylane_migration;
CREATE TEMP TABLE keylane_steps (
    found_version INTEGER,
    has_version   INTEGER CONSTRAINT "migration {number} needs version {previous} in {index}meta" CHECK (has_version),
    succeeded     INTEGER CONSTRAINT "a step of migration {number} has failed" CHECK (succeeded)
);
-- Takes the write lock, so that no later step can fail to get it.
CREATE TABLE {outbox}migrating (id INTEGER);
INSERT INTO keylane_steps (found_version) SELECT coalesce(max(schema_version), {previous}) FROM {outbox}meta;
{steps}
INSERT OR ROLLBACK INTO keylane_steps (has_version) SELECT max(found_version) IS {previous} FROM keylane_steps;
INSERT OR ROLLBACK INTO keylane_steps (succeeded) SELECT
    EXISTS (SELECT 1 FROM sqlite_schema WHERE name = '{index}migrating'){effects};
{set_version}
DROP TABLE IF EXISTS {outbox}migrating;
DROP TABLE IF EXISTS keylane_steps;
RELEASE keylane_migration;
