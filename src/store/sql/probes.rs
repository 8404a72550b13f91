//! Single records from anywhere in a backlog, with which an open circuit tests its target.

use std::sync::Arc;

use super::{
    SqlStore,
    driver::{Driver, Kind},
    records::numbers,
    statements::{fill, list, of_handlers, safe},
};
use crate::{
    model::record::{Record, RecordId},
    partition::PartitionSet,
    store::{Handlers, Pick, StoreError, sampled_ids},
};

impl<D: Driver> SqlStore<D> {
    pub(super) async fn sample_id(
        &self,
        partitions: PartitionSet,
        pick: Pick<'_>,
        place: f64,
    ) -> Result<Option<RecordId>, StoreError> {
        self.read_patiently("sample", async {
            let mut conn = self.poll.borrow().await?;
            let bounds = D::query_text(&mut conn, safe(&self.sql.id_bounds), &[Kind::Int; 2]).await?;
            let (from, to) =
                sampled_ids(bounds.first().map_or((0, 0), |row| (row.int(0), row.int(1))), place);
            let values = [
                ("{from}", from.to_string()),
                ("{to}", to.to_string()),
                ("{partitions}", numbers(partitions)),
                ("{skip}", list(pick.skip.iter().copied().chain([0]))),
                ("{handlers}", of_handlers(pick.handlers)),
            ];
            let found = D::query_text(&mut conn, fill(&self.sql.sample, &values), &[Kind::Int]).await?;
            conn.keep();
            Ok(found.first().map(|row| row.int(0)))
        })
        .await
    }

    pub(super) async fn read_first_of_key(
        &self,
        id: RecordId,
        handlers: &Handlers,
    ) -> Result<Option<Arc<Record>>, StoreError> {
        self.read_patiently("first of key", async {
            let mut conn = self.poll.borrow().await?;
            let values = [("{to}", id.to_string()), ("{handlers}", of_handlers(handlers))];
            let rows = D::query_text(&mut conn, fill(&self.sql.first_of_key, &values), &[Kind::Int]).await?;
            let first = rows.first().and_then(|row| row.optional_int(0)).unwrap_or(id);
            let mut found = self.ready_records(&mut conn, &[first], usize::MAX).await?;
            conn.keep();
            Ok(found.pop())
        })
        .await
    }
}
