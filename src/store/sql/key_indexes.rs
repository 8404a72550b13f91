//! Keeps the indexes of migration 12 from blocking writers. PostgreSQL builds those of large tables concurrently afterward, and
//! SQLite, which cannot, leaves them out. Only a key's history needs them, so a missing one is a warning.

use super::{
    Role, Session, SqlStore,
    connection::{call::within, connecting::connect},
    dialect::Family,
    driver::{Driver, Kind},
    schema::MIGRATION_LIMIT,
    script::HISTORY_VERSION,
    statements::{filled, safe, together},
};
use crate::store::StoreError;

/// Each paragraph of these is sent separately, because a concurrent build cannot run in a transaction.
const BEFORE: &str = include_str!("scripts/before_key_index.sql");
const BUILDS: &str = include_str!("scripts/key_indexes.sql");
const LOCK: &str = include_str!("scripts/lock_index_builds.sql");
/// SQLite indexes this many rows within a fraction of a second.
const MOST_ROWS: usize = 200_000;

impl<D: Driver> SqlStore<D> {
    /// Their names, without the prefix.
    pub(super) async fn missing_key_indexes(&self) -> Result<Vec<String>, StoreError> {
        let rows =
            self.read("key indexes", safe(&self.sql.missing_key_indexes), Vec::new(), &[Kind::Text]).await?;
        Ok(rows.iter().map(|row| row.text(0)).collect())
    }

    /// Whether a migration from this version must leave the indexes out.
    pub(super) async fn skips_key_indexes(&self, from: i64) -> Result<bool, StoreError> {
        // Older schemas lack one of the tables, and need their workers stopped anyway.
        if D::FAMILY != Family::Sqlite || !(4..HISTORY_VERSION).contains(&from) {
            return Ok(false);
        }
        let large = D::DIALECT.render(include_str!("scripts/large_table.sql"), &self.settings.tables);
        let large = together([filled(&large, &[("{limit}", MOST_ROWS.to_string())])]);
        let is_large = !self.read("key indexes", large, Vec::new(), &[]).await?.is_empty();
        if is_large {
            tracing::warn!(
                target: "keylane",
                "a table has over {MOST_ROWS} rows, so the indexes for a key's history are left out, because building them \
                 blocks all writers: create them at a quiet time, as in docs/upgrades.md"
            );
        }
        Ok(is_large)
    }

    /// After a failure, the next `migrate` resumes.
    pub(super) async fn build_key_indexes(&self) {
        if self.missing_key_indexes().await.is_ok_and(|missing| !missing.is_empty())
            && let Err(error) = within::<D, ()>("migrate", MIGRATION_LIMIT, self.build_concurrently()).await
        {
            tracing::warn!(
                target: "keylane", error = %error,
                "an index for a key's history is missing: run `keylane migrate` as the tables' owner while no long \
                 transaction is open, or create it as in docs/upgrades.md"
            );
        }
    }

    async fn build_concurrently(&self) -> Result<(), sqlx::Error> {
        let render = |sql: &str| D::DIALECT.render(sql, &self.settings.tables);
        let session = Session { role: Role::Control, timeout: MIGRATION_LIMIT, async_commit: false };
        let mut conn = connect::<D>(&self.pool, session, &self.settings.on_connect).await?;
        let locked = D::query_text(&mut conn, together([render(LOCK)]), &[Kind::Int]).await?;
        if locked.iter().all(|row| row.int(0) == 1) {
            for row in D::query_text(&mut conn, safe(&self.sql.missing_key_indexes), &[Kind::Text]).await? {
                let name = row.text(0);
                let build = BUILDS.split("\n\n").filter(|build| build.contains(&name));
                for step in BEFORE.split("\n\n").chain(build) {
                    D::script(&mut conn, together([render(step).replace("{named}", &name)])).await?;
                }
            }
        }
        D::close(conn).await
    }
}
