//! Migrations, and the checks before work begins.

use std::{borrow::Cow, sync::Arc};

use async_trait::async_trait;
use sqlx::{
    AssertSqlSafe, SqlSafeStr,
    migrate::{MigrateError, Migration, MigrationType, Migrator},
};

use super::{
    SqlStore,
    api_roles::with_revocation,
    connection::{
        call::{query, within},
        cause::{lacks_right, lacks_table},
        connecting::connect,
        proof::as_schema_error,
    },
    dialect::Family,
    driver::{Driver, Kind},
    grants, index_build, interrupted, location, lock_order,
    script::{HISTORY_VERSION, for_driver, guarded, named, removal, without_indexes},
    statements::safe,
    wire::Native,
};
use crate::{
    partition::{PARTITION_COUNT, PARTITION_HASH},
    store::{
        AuditStore, Completed, ErrorClass, Rights, SCHEMA_VERSION, SCHEMA_VERSIONS, SchemaError, SchemaStore,
        Script, StoreError, Warning,
        location::{Elsewhere, Location},
    },
};

/// The longest time of a migration, which may take long on a busy server.
pub(super) const MIGRATION_LIMIT: std::time::Duration = std::time::Duration::from_secs(300);
/// The most tries of a migration that meets another one.
const MIGRATION_TRIES: u32 = 20;
/// The version whose columns the statement `shape` names. It is the oldest that can be taken over.
const VERSION_OF_SHAPE: i64 = 6;

/// The error of the server does not say what to look for.
const LOCKED: &str = "another transaction may be using the outbox tables: find it with `keylane doctor --max-transaction 1s` and \
     end it, or wait for a running backup, vacuum or index build";

/// The server names at most one missing privilege.
const PRIVILEGES: &str = "a migration needs SELECT, INSERT, UPDATE, CREATE, ALTER, CREATE ROUTINE and ALTER ROUTINE \
                          on the database: grant them and migrate again, which resumes where it stopped";

const NOT_UPGRADED: &str =
    "on which workers run: to upgrade it, run `keylane migrate` as the owner of the tables";

macro_rules! migrations {
    ($($number:literal $name:literal),* $(,)?) => {
        /// The number, name and text of each migration.
        pub(super) fn migrations(family: Family) -> Vec<(i64, &'static str, &'static str)> {
            vec![$((
                $number,
                $name,
                match family {
                    Family::Postgres => include_str!(concat!("../../../migrations/postgres/", $name, ".sql")),
                    Family::MySql => include_str!(concat!("../../../migrations/mysql/", $name, ".sql")),
                    Family::Sqlite => include_str!(concat!("../../../migrations/sqlite/", $name, ".sql")),
                },
            )),*]
        }
    };
}

migrations!(
    1 "0001_create_outbox",
    2 "0002_schedule_from_sql",
    3 "0003_steps_and_starts",
    4 "0004_calls_and_dead_letters",
    5 "0005_claimed_mode",
    6 "0006_production",
    7 "0007_raw_events",
    8 "0008_keys_and_fallbacks",
    9 "0009_owners_and_waits",
    10 "0010_dedup_in_triggers",
    11 "0011_schedules_and_rates",
    12 "0012_key_history",
);

#[async_trait]
impl<D: Driver> SchemaStore for SqlStore<D> {
    async fn migrate(&self) -> Result<(), SchemaError> {
        self.prove().await?;
        if let Err(error) = self.check_search_path().await {
            // An unsupported engine may lack the catalogs.
            return self.check_engine().await.and(Err(error));
        }
        // This comes first, because the upgrade may wait or fail.
        if let Err(error) = self.revoke_blanket_grants().await {
            return self.check_engine().await.and(Err(as_schema_error(error)));
        }
        let found = self.upgrade().await?;
        self.fill_partitions().await?;
        // This build does not know the routines of a newer schema.
        if D::FAMILY == Family::MySql && matches!(found, Found::Version(10..=SCHEMA_VERSION)) {
            self.restore_routines().await;
        }
        self.log_location().await;
        Ok(())
    }

    async fn index_warnings(&self) -> Result<Vec<Warning>, StoreError> {
        Ok(self.pending_index_warning().await?.into_iter().chain(self.key_index_warning().await?).collect())
    }

    async fn build_indexes(&self) -> Result<(), StoreError> {
        if D::FAMILY != Family::Postgres {
            return Ok(());
        }
        // Workers gain more from the first, but its failure need not keep the others from being built.
        let (pending, of_keys) = (self.rebuild_pending_index().await, self.build_key_indexes().await);
        pending.and(of_keys)
    }

    async fn check(&self) -> Result<(), SchemaError> {
        self.prove().await?;
        let found = self.found().await?;
        // This comes first, because hidden rows look like missing ones.
        if let Err(error) = self.check_policies().await {
            // An unsupported engine may lack the catalogs.
            return self.check_engine().await.and(Err(error));
        }
        self.check_search_path().await?;
        match found {
            Found::Nothing | Found::NoVersion => {
                return self.check_engine().await.and(Err(SchemaError::Missing));
            }
            Found::Version(found) if found < *SCHEMA_VERSIONS.start() => {
                return Err(SchemaError::Older { found, needed: *SCHEMA_VERSIONS.start() });
            }
            Found::Version(_) => _ = self.fits_as(found).await?,
        }
        self.check_partitions().await?;
        self.check_server().await?;
        let (problems, repairs): (Vec<_>, Vec<_>) =
            self.findings().await?.into_iter().map(|found| (found.problem, found.repair)).unzip();
        if !problems.is_empty() {
            return Err(SchemaError::Misconfigured {
                problem: problems.join("; "),
                repair: repairs.join("; "),
            });
        }
        match self.write("probe write", &self.sql.probe_write, Vec::new()).await {
            Err(StoreError { class: ErrorClass::WrongNode, .. }) => Err(SchemaError::ReadOnly),
            answer => answer.map(|_| ()).map_err(SchemaError::from),
        }
    }

    async fn identity(&self) -> Result<String, StoreError> {
        self.call("identity", async {
            let mut conn = self.plain.borrow().await?;
            match D::query_text(&mut conn, safe(&self.sql.identity), &[Kind::Text]).await {
                Ok(rows) => {
                    // It is rarely needed, and a user may have few connections.
                    conn.keep();
                    self.plain.close_idle(std::time::Duration::ZERO).await;
                    Ok(rows.first().map(|row| row.text(0)).unwrap_or_default())
                }
                Err(error) if lacks_table::<D>(&error) => Ok("none".to_owned()),
                Err(error) => Err(error),
            }
        })
        .await
    }

    async fn location(&self) -> Result<Location, StoreError> {
        self.call("locate tables", async {
            let mut conn = if self.proof.is_given() { &self.control } else { &self.plain }.borrow().await?;
            let found = location::locate::<D>(&mut Native::<D>(&mut conn), &self.settings.tables).await?;
            conn.keep();
            Ok(found)
        })
        .await
    }

    async fn locate_pool(&self, workers: &Location) -> Result<Option<Elsewhere>, StoreError> {
        self.plain.close_idle(std::time::Duration::ZERO).await;
        // No callback can change the database of a connection, except on MySQL, where that is the schema.
        if D::FAMILY == Family::Sqlite || self.settings.tables.schema().is_some() {
            return Ok(None);
        }
        self.call("locate tables", async {
            let (is_unused, mut conn) = (D::is_unused(&self.pool), D::lend(&self.pool).await?);
            let found = location::compare::<D>(
                &mut Native::<D>(&mut conn),
                &self.settings.tables,
                &self.sql,
                workers,
            )
            .await?;
            if is_unused {
                D::close_lent(conn).await
            } else {
                D::return_connection(conn)
            }
            Ok(found)
        })
        .await
    }

    fn grants(&self, rights: Rights, to: &str) -> String {
        grants::script(D::FAMILY, rights, &self.settings.tables, to)
    }

    fn script(&self, from: i64) -> String {
        script::<D>(&self.settings.tables, Script::Up { from, to: SCHEMA_VERSION, for_shell: true })
    }
}

pub(crate) fn script<D: Driver>(tables: &crate::store::Tables, wanted: Script) -> String {
    let all = migrations(D::FAMILY);
    let Script::Up { from, to, for_shell } = wanted else {
        return named::<D>(&removal(D::FAMILY, all.iter().map(|(.., text)| *text)), tables);
    };
    let enter = super::Statements::render(&D::DIALECT, D::FAMILY, tables)
        .enter_schema
        .filter(|_| tables.schema().is_none());
    let mut script = String::new();
    let wanted = Vec::from_iter(all.into_iter().filter(|(number, ..)| from < *number && *number <= to));
    // Every migration begins with the check, so that the script fails before it has changed anything.
    let needs_comments = for_shell && wanted.iter().any(|(.., text)| text.contains("/*M!"));
    let check = if needs_comments { include_str!("scripts/mysql_comments.sql") } else { "" };
    for (number, name, text) in wanted {
        let steps = format!("{check}{}", with_revocation(D::FAMILY, number, &lock_order::for_script(text)));
        let guarded = guarded(D::FAMILY, number, &steps, enter.as_deref());
        let guarded = if for_shell { guarded } else { for_driver(number, &guarded) };
        script += &format!("-- {name}\n{}\n", named::<D>(&guarded, tables));
    }
    script
}

/// The state of the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Nothing,
    /// The tables have no row that says their version.
    NoVersion,
    Version(i64),
}

impl<D: Driver> SqlStore<D> {
    /// Tests that the address keeps the session of a connection, before a setting is made.
    async fn prove(&self) -> Result<(), SchemaError> {
        let proven = self.call("find pooler", self.proof.of::<D>(&self.pool)).await;
        proven.map_err(as_schema_error)
    }

    async fn upgrade(&self) -> Result<Found, SchemaError> {
        let (mut tries, mut builds, began) = (0, 0, tokio::time::Instant::now());
        let mut warn_after = std::time::Duration::from_secs(2);
        loop {
            let found = self.found().await?;
            let from = match found {
                Found::Nothing => 0,
                Found::NoVersion => match self.take_over().await {
                    // MySQL commits each table separately: another process may be in the middle of its
                    // migration.
                    Err(SchemaError::Differs { .. }) if D::FAMILY == Family::MySql => 0,
                    Err(error) => return Err(error),
                    Ok(version) => version,
                },
                Found::Version(version) if version < SCHEMA_VERSION => version,
                Found::Version(_) => return self.fits().await,
            };
            self.check_engine().await?;
            tries += 1;
            let migrated = self.migrate_from(from, &mut builds).await;
            if let Err(error @ StoreError { class: ErrorClass::Retry, .. }) = &migrated
                && began.elapsed() > warn_after
            {
                tracing::warn!(target: "keylane", error = %error, "the migration is waiting for a lock; {LOCKED}");
                warn_after = began.elapsed() + std::time::Duration::from_secs(30);
            }
            match migrated {
                Ok(()) => {
                    // After a printed script, sqlx has only now created its history, with the default privileges.
                    self.revoke_blanket_grants().await?;
                    return self.fits().await;
                }
                // The index was built ahead, or a printed script has failed halfway. The next try resumes the migration.
                Err(error)
                    if interrupted::is_applied::<D>(&error) && began.elapsed() < MIGRATION_LIMIT * 4 => {}
                Err(error) if tries < MIGRATION_TRIES && self.may_go_on(&error, found).await => {
                    let pause = std::time::Duration::from_millis(50) * tries;
                    tracing::debug!(target: "keylane", error = %error, "retrying the migration");
                    tokio::time::sleep(pause).await;
                }
                Err(error) if error.class == ErrorClass::Retry => {
                    if began.elapsed() > MIGRATION_LIMIT {
                        return Err(StoreError { line: format!("{}; {LOCKED}", error.line), ..error }.into());
                    }
                    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
                }
                // A service may call `migrate` at every start, as a user who could never upgrade the tables.
                Err(error) if SCHEMA_VERSIONS.contains(&from) && lacks_right::<D>(&error) => {
                    let version =
                        if let Found::Version(version) = self.found().await? { version } else { from };
                    tracing::warn!(target: "keylane", error = %error, "the outbox schema stays at version {version}, {NOT_UPGRADED}");
                    return self.fits_as(Found::Version(version)).await;
                }
                Err(error) if D::FAMILY == Family::MySql && lacks_right::<D>(&error) => {
                    return Err(StoreError { line: format!("{}; {PRIVILEGES}", error.line), ..error }.into());
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn check_server(&self) -> Result<(), SchemaError> {
        self.call("check server", async {
            let mut conn = self.control.borrow().await?;
            let problem = D::check_server(&mut conn).await?;
            conn.keep();
            Ok(problem)
        })
        .await?
        .map_or(Ok(()), Err)
    }

    /// Rejects a server on which no migration should be tried.
    async fn check_engine(&self) -> Result<(), SchemaError> {
        match self.check_server().await {
            unsupported @ Err(SchemaError::Server { .. } | SchemaError::Engine { .. }) => unsupported,
            _ => Ok(()),
        }
    }

    async fn found(&self) -> Result<Found, SchemaError> {
        const KINDS: &[Kind] = &[Kind::Int, Kind::Int, Kind::Text];
        let found = self.call("meta", async {
            let mut conn = self.control.borrow().await?;
            match D::query_text(&mut conn, safe(&self.sql.meta), KINDS).await {
                Ok(rows) => {
                    conn.keep();
                    Ok(rows.first().map_or(Found::NoVersion, |row| Found::Version(row.int(0))))
                }
                Err(error) if lacks_table::<D>(&error) => Ok(Found::Nothing),
                Err(error) => Err(error),
            }
        });
        found.await.map_err(as_schema_error)
    }

    /// Checks that the tables have what this build needs. Tables of a newer version may have more.
    async fn fits(&self) -> Result<Found, SchemaError> {
        self.fits_as(self.found().await?).await
    }

    async fn fits_as(&self, found: Found) -> Result<Found, SchemaError> {
        if let Found::Version(found) = found
            && found > *SCHEMA_VERSIONS.end()
        {
            return Err(SchemaError::Newer { found, known: *SCHEMA_VERSIONS.end() });
        }
        let archives = self.settings.completed == Completed::Archive;
        self.settings.archive.set_has_error(archives && matches!(found, Found::Version(HISTORY_VERSION..)));
        match self.read("shape", safe(&self.sql.shape), Vec::new(), &[]).await {
            Ok(_) => Ok(found),
            Err(error) if error.class == ErrorClass::Setup && !lacks_right::<D>(&error) => {
                Err(SchemaError::Differs { expected: SCHEMA_VERSION, problem: error.chain() })
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Writes and returns the oldest version that has the shape of the tables. Migrations 7, 10 and 11 may be repeated, and
    /// the shape does not show whether they have run.
    async fn take_over(&self) -> Result<i64, SchemaError> {
        self.fits().await?;
        let mut version = VERSION_OF_SHAPE;
        for (number, shape) in
            [(8, &self.sql.shape_of_8), (9, &self.sql.shape_of_9), (12, &self.sql.shape_of_12)]
        {
            match self.read("shape", safe(shape), Vec::new(), &[]).await {
                Ok(_) => version = number,
                Err(error) if error.class == ErrorClass::Setup => break,
                Err(error) => return Err(error.into()),
            }
        }
        // sqlx would skip a migration that is in its history, which would then never set its version.
        let history = self.read("shape", safe(&self.sql.history_since_10), Vec::new(), &[Kind::Int]).await;
        if version == 9
            && let Some(last) = history.unwrap_or_default().last()
        {
            version = last.int(0).min(SCHEMA_VERSION);
        }
        let values = vec![version.into(), (PARTITION_COUNT as i64).into(), PARTITION_HASH.into()];
        match self.write("write version", &self.sql.write_version, values).await {
            // Another process may have written the version first.
            Ok(_) | Err(StoreError { class: ErrorClass::Duplicate, .. }) => Ok(version),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether a failed migration may succeed if tried at once: the class of the error allows it, or another
    /// process has migrated meanwhile. SQLite has no lock around migrations.
    async fn may_go_on(&self, error: &StoreError, before: Found) -> bool {
        match error.class {
            ErrorClass::Retry | ErrorClass::Reconnect | ErrorClass::Resource | ErrorClass::Duplicate => true,
            _ => self.found().await.is_ok_and(|now| now != before),
        }
    }

    /// Runs the migrations after a version. The version comes from the tables, because tables that a DBA has
    /// made have no history of sqlx.
    async fn migrate_from(&self, from: i64, builds: &mut usize) -> Result<(), StoreError> {
        let tables = &self.settings.tables;
        let skips_indexes = self.skips_key_indexes(from).await?;
        let migrations = migrations(D::FAMILY).into_iter().filter(|(number, ..)| *number > from);
        let migrations = migrations.map(|(number, name, text)| {
            let sql = |text: &str| AssertSqlSafe(named::<D>(text, tables)).into_sql_str();
            let name = name.get(5..).unwrap_or(name).replace('_', " ");
            // The checksum is that of the released text.
            let released = Migration::new(number, Cow::Owned(name), MigrationType::Simple, sql(text), false);
            let steps = match D::FAMILY {
                Family::Postgres if from > 0 => lock_order::for_migrator(text),
                _ if skips_indexes && number == HISTORY_VERSION => without_indexes(text),
                _ => text.to_owned(),
            };
            Migration { sql: sql(&with_revocation(D::FAMILY, number, &steps)), ..released }
        });
        let mut migrator = Migrator::with_migrations(migrations.collect());
        migrator.set_ignore_missing(true);
        migrator.dangerous_set_table_name(format!("{}migration", tables.quoted(D::DIALECT.quote)));
        let session =
            super::Session { role: super::Role::Control, timeout: MIGRATION_LIMIT, async_commit: false };
        within::<D, ()>("migrate", MIGRATION_LIMIT, async {
            let mut conn = connect::<D>(&self.pool, session, &self.settings.on_connect).await?;
            if let Some(setting) = lock_order::lock_timeout(D::FAMILY) {
                D::script(&mut conn, AssertSqlSafe(Arc::from(setting))).await?;
            }
            if let Some(schema) = tables.schema().filter(|_| D::FAMILY == Family::Postgres) {
                create_schema::<D>(&mut conn, schema).await?;
            }
            if D::FAMILY == Family::MySql {
                // sqlx asks for its lock with a time limit of -1, which MariaDB does not accept: sqlx then
                // goes on without a lock.
                let (name, limit) = (tables.prefix(), MIGRATION_LIMIT.as_secs());
                let lock = AssertSqlSafe(Arc::from(format!("DO GET_LOCK('keylane {name}', {limit})")));
                D::script(&mut conn, lock).await?;
                index_build::build::<D>(&mut conn, &self.sql, (from, &migrator), builds).await?;
                interrupted::resume::<D>(&mut conn, &self.sql, &migrator).await?;
            }
            let migrated = D::migrate(&mut conn, &migrator).await;
            if D::FAMILY == Family::MySql {
                // seekdb keeps named locks when their connection closes.
                drop(D::script(&mut conn, AssertSqlSafe(Arc::from("DO RELEASE_ALL_LOCKS()"))).await);
            }
            // The error of the server is classified as that of any other statement.
            migrated.map_err(|error| match error {
                MigrateError::Execute(error) | MigrateError::ExecuteMigration(error, _) => error,
                other => other.into(),
            })
        })
        .await
    }
}

/// Creates a schema of PostgreSQL if it does not exist. `IF NOT EXISTS` needs the right to create even if the
/// schema exists, and fails if another process creates the schema at the same time.
async fn create_schema<D: Driver>(conn: &mut D::Connection, schema: &str) -> Result<(), sqlx::Error> {
    if has_schema::<D>(conn, schema).await? {
        return Ok(());
    }
    let create = format!("CREATE SCHEMA IF NOT EXISTS \"{schema}\"");
    match D::script(conn, AssertSqlSafe(Arc::from(create))).await {
        Err(error) if !has_schema::<D>(conn, schema).await? => Err(error),
        _ => Ok(()),
    }
}

async fn has_schema<D: Driver>(conn: &mut D::Connection, schema: &str) -> Result<bool, sqlx::Error> {
    let search = AssertSqlSafe(Arc::from("SELECT count(*) FROM pg_namespace WHERE nspname = $1"));
    let found = query::<D>(conn, search, vec![schema.into()], &[Kind::Int]).await?;
    Ok(found.first().is_some_and(|row| row.int(0) > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_works_with_the_schema_of_the_next() {
        assert!(SCHEMA_VERSIONS.contains(&SCHEMA_VERSION));
        assert_eq!(*SCHEMA_VERSIONS.end(), SCHEMA_VERSION + 1);
        for family in [Family::Postgres, Family::MySql, Family::Sqlite] {
            assert_eq!(migrations(family).last().map(|(number, ..)| *number), Some(SCHEMA_VERSION));
        }
    }
}
