//! Follows what operators have asked of the workers.

use std::{sync::Arc, time::Duration};

use crate::{
    model::record::Record,
    partition::Partition,
    state::context::InstanceContext,
    store::{Store, StoreError},
};

pub(crate) async fn follow(store: &dyn Store, context: &InstanceContext) -> Result<(), StoreError> {
    let requests = store.requests().await?;
    let is_asked = |partition: &Partition| {
        context
            .ownership()
            .generation(*partition)
            .is_some_and(|own| requests.releases.get(&partition.number()) == Some(&own.0))
    };
    context.set_operator_retries(requests.retries);
    context.ownership().release(Partition::all().filter(is_asked).collect());
    Ok(())
}

/// Whether an operator has had the time to retry one of these. The steady flow of new records needs no read of the requests.
pub(crate) fn may_be_retried(records: &[Arc<Record>]) -> bool {
    records.iter().any(|record| record.delivery.age > Duration::from_secs(1))
}

/// Tells fetched records of the retries so far. A retried record must not meet the pause that its retry has ended, so
/// the requests are read first if they may be outdated.
pub(crate) async fn stamp(
    store: &dyn Store,
    context: &InstanceContext,
    records: &[Arc<Record>],
    is_outdated: bool,
) {
    if is_outdated && !records.is_empty() {
        // The monitor reads them too, and reports its failures.
        drop(follow(store, context).await);
    }
    let retries = context.operator_retries();
    records.iter().for_each(|record| record.delivery.destination.set_retries(retries));
}
