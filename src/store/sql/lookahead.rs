//! Lists and reads records behind a backlog.

use std::sync::Arc;

use async_trait::async_trait;

use super::{
    SqlStore,
    cancel::still_due,
    driver::{Driver, Kind, Row},
    keys::literals,
    records::numbers,
    statements::{fill, filled, list, of_handlers},
};
use crate::{
    model::record::{Lane, Record, RecordId, Status},
    partition::{Partition, PartitionSet},
    store::{Handlers, LISTING_REACH, Listed, Listing, LookaheadStore, StoreError, cancelling::Cancelling},
};

const LISTED: &[Kind] = &[Kind::Int, Kind::Int, Kind::Text, Kind::Text];

#[async_trait]
impl<D: Driver> LookaheadStore for SqlStore<D> {
    async fn list_ready(
        &self,
        partitions: PartitionSet,
        handlers: &Handlers,
        after: RecordId,
        limit: usize,
    ) -> Result<Listing, StoreError> {
        self.listing(("list ready", &self.sql.list_ready), (partitions, handlers), after, limit).await
    }

    async fn first_pending(
        &self,
        partitions: PartitionSet,
        skip: &[RecordId],
        handlers: &Handlers,
        after: RecordId,
    ) -> Result<Listing, StoreError> {
        let skip = list(skip.iter().copied().filter(|id| *id > after).chain([0]));
        let sql = filled(&self.sql.first_pending, &[("{skip}", skip)]).into();
        self.listing(("first pending", &sql), (partitions, handlers), after, 1).await
    }

    async fn first_passed(&self, picked: &[Listed], skip: &[RecordId]) -> Result<Vec<Listed>, StoreError> {
        let ids = || picked.iter().map(|(id, _)| *id);
        let Some(highest) = ids().max() else { return Ok(Vec::new()) };
        let values = [
            ("{partitions}", numbers(picked.iter().map(|(_, lane)| lane.partition).collect())),
            ("{to}", highest.to_string()),
            ("{ids}", list(ids())),
            ("{keys}", literals(picked.iter().map(|(_, lane)| &lane.key))),
            ("{skip}", list(ids().chain(skip.iter().copied().filter(|id| *id < highest)))),
        ];
        self.read_patiently("first passed", async {
            let mut conn = self.poll.borrow().await?;
            let rows = D::query_text(&mut conn, fill(&self.sql.first_passed, &values), LISTED).await?;
            conn.keep();
            Ok(listed(&rows))
        })
        .await
    }

    async fn read_ready(&self, ids: &[RecordId], bytes: usize) -> Result<Vec<Arc<Record>>, StoreError> {
        self.read_patiently("read ready", async {
            let mut conn = self.poll.borrow().await?;
            let records = self.ready_records(&mut conn, ids, bytes).await?;
            conn.keep();
            Ok(records)
        })
        .await
    }
}

impl<D: Driver> SqlStore<D> {
    /// Runs a statement on the first range of ids above `after` that has any row.
    async fn listing(
        &self,
        (call, sql): (&'static str, &Arc<str>),
        (partitions, handlers): (PartitionSet, &Handlers),
        after: RecordId,
        limit: usize,
    ) -> Result<Listing, StoreError> {
        self.read_patiently(call, async {
            let mut conn = self.poll.borrow().await?;
            let bounds = fill(&self.sql.ids_after, &[("{from}", after.to_string())]);
            let bounds = D::query_text(&mut conn, bounds, &[Kind::Int; 2]).await?;
            let mut listing = Listing { rows: Vec::new(), listed_to: after, highest: after };
            if let Some((from, highest)) =
                bounds.first().and_then(|row| Some((row.optional_int(0)?, row.int(1))))
            {
                let to = highest.min(from.saturating_add(LISTING_REACH - 1));
                let values = [
                    ("{from}", from.to_string()),
                    ("{to}", to.to_string()),
                    ("{partitions}", numbers(partitions)),
                    ("{limit}", limit.to_string()),
                    ("{handlers}", of_handlers(handlers)),
                ];
                let rows = D::query_text(&mut conn, fill(sql, &values), LISTED).await?;
                listing = Listing::new(listed(&rows), limit, to, highest);
            }
            conn.keep();
            Ok(listing)
        })
        .await
    }

    async fn ready_records(
        &self,
        conn: &mut D::Connection,
        ids: &[RecordId],
        bytes: usize,
    ) -> Result<Vec<Arc<Record>>, sqlx::Error> {
        let read = fill(&self.sql.read_ready, &[("{ids}", list(ids.iter().copied()))]);
        // The status is read in the place of a claim's token. A delayed record may be about to be cancelled.
        let is_delayed = |record: &Arc<Record>| record.delivery.generation.0 == Status::Delayed.code();
        let (mut due, mut records): (Vec<_>, Vec<_>) =
            D::read_claimed(conn, read, bytes).await?.into_iter().partition(is_delayed);
        due.sort_unstable_by_key(|record| record.delivery.id);
        let all = due.iter().map(|record| record.delivery.id).collect();
        records.extend(still_due::<D>(conn, &self.sql, (due, all), &mut Cancelling::default()).await?.0);
        records.sort_unstable_by_key(|record| record.delivery.id);
        Ok(records)
    }
}

fn listed(rows: &[Row]) -> Vec<Listed> {
    let listed = |row: &Row| {
        let (key, handler) = (row.text(2).into(), row.text(3).into());
        Some((row.int(0), Lane { partition: Partition::new(row.int(1))?, key, handler }))
    };
    rows.iter().filter_map(listed).collect()
}
