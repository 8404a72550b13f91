//! Adds the key to PostgreSQL's index of pending records, if the table was too large for migration 8 to do so. Workers
//! are correct with either index. After a failure, the next `keylane migrate` resumes.

use std::time::Duration;

use super::{
    SqlStore,
    connection::call::within,
    driver::{Driver, Kind},
    schema::MIGRATION_LIMIT,
    statements::{safe, together},
};
use crate::store::{StoreError, Warning, WarningKind};

/// Each paragraph is sent separately, because a concurrent build cannot run in a transaction.
const STEPS: &str = include_str!("scripts/pending_index.sql");
const SWAP_TRIES: u32 = 10;

impl<D: Driver> SqlStore<D> {
    pub(super) async fn rebuild_pending_index(&self) -> Result<(), StoreError> {
        match self.pending_index_warning().await? {
            Some(_) => within::<D, ()>("build index", MIGRATION_LIMIT, self.rebuild()).await,
            None => Ok(()),
        }
    }

    pub(super) async fn pending_index_warning(&self) -> Result<Option<Warning>, StoreError> {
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
        let (Some(unkeyed), [build @ .., swap]) = (&self.sql.unkeyed_index, &steps[..]) else {
            return Ok(());
        };
        let render = |sql: &str| together([D::DIALECT.render(sql, &self.settings.tables)]);
        let mut conn = self.connect_for_build().await?;
        let state = D::query_text(&mut conn, safe(unkeyed), &[Kind::Int]).await?;
        let Some(ready) = state.first() else { return D::close(conn).await };
        if ready.int(0) == 0 {
            for step in build {
                D::script(&mut conn, render(step)).await?;
            }
        }
        let mut tries = 1;
        loop {
            self.check_builds(&mut conn).await?;
            match D::script(&mut conn, render(swap)).await {
                Ok(()) => return D::close(conn).await,
                Err(error) if tries == SWAP_TRIES => return Err(error),
                Err(_) => tries += 1,
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}
