//! Single records from anywhere in a backlog, with which an open circuit tests its target.

use super::{
    SqlStore,
    driver::{Driver, Kind},
    records::numbers,
    statements::{fill, list, of_handlers, safe},
};
use crate::{
    model::record::RecordId,
    partition::PartitionSet,
    store::{Pick, StoreError, sampled_ids},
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
}
