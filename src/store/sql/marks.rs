//! What schema 8 notes on records. Earlier schemas have no columns for it.

use std::sync::atomic::Ordering::Relaxed;

use super::{
    SqlStore,
    driver::{Driver, Kind, Row},
    statements::{fill, list, safe},
};
use crate::{
    model::record::{RecordId, Undelivered},
    store::{Completed, StoreError},
};

/// Takes the rows of the statement `meta`.
pub(super) fn has_mark(meta: &[Row]) -> bool {
    meta.first().is_some_and(|row| row.int(0) >= 8)
}

impl<D: Driver> SqlStore<D> {
    /// Whether the schema has at least this version. It is read until it has, because a migration can run at any time.
    pub(super) async fn is_of(&self, version: i64) -> Result<bool, StoreError> {
        Ok(self.schema.load(Relaxed) >= version
            || self.note_schema(&self.by_index("meta", safe(&self.sql.meta), &[Kind::Int]).await?) >= version)
    }

    /// The same on this connection.
    pub(super) async fn has_schema(
        &self,
        conn: &mut D::Connection,
        version: i64,
    ) -> Result<bool, sqlx::Error> {
        Ok(self.schema.load(Relaxed) >= version
            || self.note_schema(&D::query_text(conn, safe(&self.sql.meta), &[Kind::Int]).await?) >= version)
    }

    fn note_schema(&self, meta: &[Row]) -> i64 {
        let version = meta.first().map_or(0, |row| row.int(0));
        self.schema.store(version, Relaxed);
        version
    }

    pub(super) async fn is_of_8(&self) -> Result<bool, StoreError> {
        self.is_of(8).await
    }

    pub(super) async fn has_marks(&self, conn: &mut D::Connection) -> Result<bool, sqlx::Error> {
        self.has_schema(conn, 8).await
    }

    /// An operator retries these failed records. Call it before they change their status.
    pub(super) async fn mark_waiting(
        &self,
        conn: &mut D::Connection,
        ids: Vec<RecordId>,
    ) -> Result<(), sqlx::Error> {
        self.restart_failing(conn, ids.clone()).await?;
        self.mark_due(conn, ids).await
    }

    /// Call it before the records lose their due time.
    pub(super) async fn mark_due(
        &self,
        conn: &mut D::Connection,
        ids: Vec<RecordId>,
    ) -> Result<(), sqlx::Error> {
        if !ids.is_empty() && self.has_marks(conn).await? {
            D::script(conn, fill(&self.sql.mark_waiting, &[("{ids}", list(ids))])).await?;
        }
        Ok(())
    }

    /// Call it in the transaction that has completed the records.
    pub(super) async fn mark_undelivered(
        &self,
        conn: &mut D::Connection,
        records: &[(RecordId, Undelivered)],
    ) -> Result<(), sqlx::Error> {
        let table = match self.settings.completed {
            Completed::Delete => return Ok(()),
            Completed::Keep => "record",
            Completed::Archive => "archive",
        };
        for how in [Undelivered::Fallback, Undelivered::Skipped] {
            let ids = Vec::from_iter(records.iter().filter(|(_, own)| *own == how).map(|(id, _)| *id));
            if !ids.is_empty() && self.has_marks(conn).await? {
                let values = [
                    ("{table}", table.to_owned()),
                    ("{given}", (how as i64).to_string()),
                    ("{ids}", list(ids)),
                ];
                D::script(conn, fill(&self.sql.mark_undelivered, &values)).await?;
            }
        }
        Ok(())
    }
}
