//! The mark on kept and archived records that a fallback has completed. Schemas before version 8 have no column for it.

use super::{
    SqlStore,
    driver::{Driver, Kind, Row},
    statements::{fill, list, safe},
};
use crate::{model::record::RecordId, store::Completed};

/// Whether the rows of the statement `meta` are of a schema with the mark.
pub(super) fn has_mark(meta: &[Row]) -> bool {
    meta.first().is_some_and(|row| row.int(0) >= 8)
}

impl<D: Driver> SqlStore<D> {
    /// The version is read each time, because a migration may have run since the worker started.
    pub(super) async fn mark_fallbacks(
        &self,
        conn: &mut D::Connection,
        ids: &[RecordId],
    ) -> Result<(), sqlx::Error> {
        let table = match self.settings.completed {
            Completed::Delete => return Ok(()),
            Completed::Keep => "record",
            Completed::Archive => "archive",
        };
        if !ids.is_empty() && has_mark(&D::query_text(conn, safe(&self.sql.meta), &[Kind::Int]).await?) {
            let values = [("{table}", table.to_owned()), ("{ids}", list(ids.iter().copied()))];
            D::script(conn, fill(&self.sql.mark_fallbacks, &values)).await?;
        }
        Ok(())
    }
}
