//! Notes on records that were completed without a delivery.

use super::{
    SqlStore,
    driver::Driver,
    statements::{fill, list},
};
use crate::{
    model::record::{RecordId, Undelivered},
    store::Completed,
    support::naming::with_names,
};

/// The most errors per statement. Each binds a value.
const PER_STATEMENT: usize = 256;

pub(super) struct Mark {
    pub(super) id: RecordId,
    pub(super) how: Undelivered,
    pub(super) error: Option<String>,
}

impl<D: Driver> SqlStore<D> {
    /// Call it in the transaction that has completed the records.
    pub(super) async fn mark_undelivered(
        &self,
        conn: &mut D::Connection,
        records: &[Mark],
    ) -> Result<(), sqlx::Error> {
        let (table, has_error) = match self.settings.completed {
            Completed::Delete => return Ok(()),
            Completed::Keep => ("record", true),
            Completed::Archive => ("archive", self.settings.archive.has_error()),
        };
        for how in [Undelivered::Fallback, Undelivered::Skipped] {
            let ids = Vec::from_iter(records.iter().filter(|mark| mark.how == how).map(|mark| mark.id));
            if !ids.is_empty() {
                let values = [
                    ("{table}", table.to_owned()),
                    ("{given}", (how as i64).to_string()),
                    ("{ids}", list(ids)),
                ];
                D::script(conn, fill(&self.sql.mark_undelivered, &values)).await?;
            }
        }
        let errors =
            records.iter().filter(|_| has_error).filter_map(|mark| Some((mark.id, mark.error.as_deref()?)));
        for errors in Vec::from_iter(errors).chunks(PER_STATEMENT) {
            let cases = errors
                .iter()
                .zip(1..)
                .map(|((id, _), at)| format!("WHEN {id} THEN {} ", D::DIALECT.parameter(at)));
            let ids = list(errors.iter().map(|(id, _)| *id));
            let tokens = [("{table}", table.to_owned()), ("{causes}", cases.collect()), ("{ids}", ids)];
            let values = errors.iter().map(|(_, error)| (*error).into()).collect();
            // The text differs each time, so it is not kept prepared.
            with_names(false, D::execute(conn, fill(&self.sql.mark_errors, &tokens), values)).await?;
        }
        Ok(())
    }
}
