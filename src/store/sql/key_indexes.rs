//! Keeps the indexes of migration 12 from blocking writers. Those of large tables are left out, and on PostgreSQL
//! `keylane migrate` builds them concurrently afterward. Only a key's history needs them, so a missing one is a warning.

use super::{
    SqlStore,
    connection::call::within,
    dialect::Family,
    driver::{Driver, Kind},
    schema::MIGRATION_LIMIT,
    script::HISTORY_VERSION,
    statements::{filled, safe, together},
};
use crate::store::{StoreError, Warning, WarningKind};

/// Each paragraph of these is sent separately, because a concurrent build cannot run in a transaction.
const BEFORE: &str = include_str!("scripts/before_key_index.sql");
const BUILDS: &str = include_str!("scripts/key_indexes.sql");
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
        Ok(!self.read("key indexes", large, Vec::new(), &[]).await?.is_empty())
    }

    pub(super) async fn key_index_warning(&self) -> Result<Option<Warning>, StoreError> {
        let (missing, prefix) = (self.missing_key_indexes().await?, self.settings.tables.prefix());
        if missing.is_empty() {
            return Ok(None);
        }
        let version = self.read("key indexes", safe(&self.sql.meta), Vec::new(), &[Kind::Int]).await?;
        let names = Vec::from_iter(missing.iter().map(|name| format!("{prefix}{name}"))).join(", ");
        let remedy = match D::FAMILY {
            Family::Postgres => {
                "run `keylane migrate` as the tables' owner while no long transaction is open, or see docs/upgrades.md"
            }
            _ => "a build blocks all writers, so create them at a quiet time, as in docs/upgrades.md",
        };
        Ok(version.iter().any(|row| row.int(0) >= HISTORY_VERSION).then(|| Warning {
            kind: WarningKind::Index,
            problem: format!(
                "a key's history is incomplete, because these indexes are missing or invalid: {names}"
            ),
            remedy: remedy.to_owned(),
        }))
    }

    /// After a failure, the next call resumes.
    pub(super) async fn build_key_indexes(&self) -> Result<(), StoreError> {
        match self.key_index_warning().await? {
            Some(_) => within::<D, ()>("build index", MIGRATION_LIMIT, self.build_concurrently()).await,
            None => Ok(()),
        }
    }

    async fn build_concurrently(&self) -> Result<(), sqlx::Error> {
        let render = |sql: &str| D::DIALECT.render(sql, &self.settings.tables);
        let mut conn = self.connect_for_build().await?;
        for build in BUILDS.split("\n\n") {
            // In this order, a build that has just ended is not taken for an interrupted one.
            self.check_builds(&mut conn).await?;
            let missing =
                D::query_text(&mut conn, safe(&self.sql.missing_key_indexes), &[Kind::Text]).await?;
            let Some(name) = missing.iter().map(|row| row.text(0)).find(|name| build.contains(name)) else {
                continue;
            };
            for step in BEFORE.split("\n\n").chain([build]) {
                D::script(&mut conn, together([render(step).replace("{named}", &name)])).await?;
            }
        }
        D::close(conn).await
    }
}
