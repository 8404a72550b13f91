//! Adds the key to PostgreSQL's index of pending records, if the table was too large for migration 8 to do so. Workers
//! are correct with either index, so a failure is only a warning, and the next `migrate` resumes.

use std::time::Duration;

use super::{
    Role, Session, SqlStore,
    connection::{call::within, connecting::connect},
    driver::{Driver, Kind},
    schema::MIGRATION_LIMIT,
    statements::{safe, together},
};
use crate::store::{StoreError, Warning, WarningKind};

/// Each paragraph is sent separately, because a concurrent build cannot run in a transaction.
const STEPS: &str = include_str!("scripts/pending_index.sql");
const SWAP_TRIES: u32 = 10;

impl<D: Driver> SqlStore<D> {
    pub(super) async fn rebuild_pending_index(&self) {
        if let Ok(Some(warning)) = self.index_warning().await
            && let Err(error) = within::<D, ()>("migrate", MIGRATION_LIMIT, self.rebuild()).await
        {
            tracing::warn!(target: "keylane", error = %error, "{warning}");
        }
    }

    pub(super) async fn index_warning(&self) -> Result<Option<Warning>, StoreError> {
        let (rows, prefix) =
            (self.read_catalog(&self.sql.unkeyed_index, &[Kind::Int]).await?, self.settings.tables.prefix());
        Ok(rows.first().map(|_| Warning {
            kind: WarningKind::Index,
            problem: format!(
                "the index {prefix}record_pending lacks the key, so a large backlog delays other keys"
            ),
            remedy: "run `keylane migrate` as the table's owner while no long transaction is open".to_owned(),
        }))
    }

    async fn rebuild(&self) -> Result<(), sqlx::Error> {
        let steps = Vec::from_iter(STEPS.split("\n\n"));
        let (Some(unkeyed), [lock, build @ .., swap]) = (&self.sql.unkeyed_index, &steps[..]) else {
            return Ok(());
        };
        let render = |sql: &str| together([D::DIALECT.render(sql, &self.settings.tables)]);
        let session = Session { role: Role::Control, timeout: MIGRATION_LIMIT, async_commit: false };
        let mut conn = connect::<D>(&self.pool, session, &self.settings.on_connect).await?;
        let locked = D::query_text(&mut conn, render(lock), &[Kind::Int]).await?;
        let state = D::query_text(&mut conn, safe(unkeyed), &[Kind::Int]).await?;
        let (Some(1), Some(ready)) = (locked.first().map(|row| row.int(0)), state.first()) else {
            return Ok(());
        };
        if ready.int(0) == 0 {
            for step in build {
                D::script(&mut conn, render(step)).await?;
            }
        }
        for _ in 1..SWAP_TRIES {
            if D::script(&mut conn, render(swap)).await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        D::script(&mut conn, render(swap)).await
    }
}
