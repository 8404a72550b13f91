//! Keeps what this instance knows of failing records in step with the table.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    model::record::Record,
    state::context::InstanceContext,
    store::{Store, StoreError},
    telemetry::Signal,
};

/// The most records that one statement asks about.
const PAGE: usize = 1_000;

/// Tells fetched records since when they have been failing. Due and claimed records come with that time. Fetches of pending
/// ones do not read it, because new records need none.
pub(crate) async fn stamp(store: &dyn Store, context: &InstanceContext, mut records: Vec<&Arc<Record>>) {
    let read_at = context.clock().now();
    records.iter().for_each(|record| record.delivery.failing_since.anchor(read_at));
    records.retain(|record| !record.delivery.failing_since.is_read());
    for records in records.chunks(PAGE) {
        let ids = Vec::from_iter(records.iter().map(|record| record.delivery.id));
        // If the read fails, the records wait once more.
        let times = store.failing_for(&ids).await.unwrap_or_default();
        let now = context.clock().now();
        for record in records {
            record.delivery.failing_since.set(times.get(&record.delivery.id).copied(), now);
        }
    }
}

/// Those of the records that this instance remembers as waiting. One that is pending again has been with another owner since,
/// and an operator may have retried it, so only the table knows whether its wait continues.
pub(crate) fn remembered<'a>(
    context: &InstanceContext,
    records: &'a [Arc<Record>],
) -> impl Iterator<Item = &'a Arc<Record>> {
    let outages = context.outages();
    records.iter().filter(|record| !outages.waited(record.delivery.id, || context.clock().now()).is_zero())
}

/// Forgets the waits of records that were discarded, or have ended elsewhere. Returns the changes of the alarms.
pub(crate) async fn review(store: &dyn Store, context: &InstanceContext) -> Result<Vec<Signal>, StoreError> {
    let (outages, mut ended) = (context.outages(), Vec::new());
    for ids in outages.waiting().chunks(PAGE) {
        let waiting = BTreeSet::from_iter(store.still_waiting(ids).await?);
        ended.extend(ids.iter().filter(|id| !waiting.contains(id)));
    }
    Ok(outages.review(&ended, context.clock().now()))
}
