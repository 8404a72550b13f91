//! Finds the record with which an open circuit tests its target.

use crate::{
    model::record::RecordId,
    partition::{PARTITION_COUNT, Partition, PartitionSet},
    rules::outage::circuit::Place,
    store::{Handlers, Pick, Store, StoreError},
};

/// Where to look for a probe.
pub(crate) struct Search {
    /// The number of the handler.
    pub(crate) handler: usize,
    /// The stored ids of the handler.
    pub(crate) own: Handlers,
    /// The stored ids that share its lanes.
    pub(crate) members: Handlers,
    pub(crate) place: Place,
    /// A number in `0..1`.
    pub(crate) jitter_sample: f64,
    /// Recent probes.
    pub(crate) avoid: Vec<RecordId>,
}

impl Search {
    /// A pending or due record of the handler. It need not be the first of its key.
    pub(crate) async fn run(
        &self,
        store: &dyn Store,
        partitions: PartitionSet,
    ) -> Result<Option<RecordId>, StoreError> {
        let pick = Pick { handlers: &self.own, ..Pick::new(&self.avoid, 1) };
        let sampled = match self.place {
            Place::Newest => store.sample(partitions, pick, 1.0).await?,
            Place::Random => store.sample(partitions, pick, self.jitter_sample).await?,
            Place::Front => None,
            Place::After(last) => {
                return Ok(store.sample(partitions, pick, 1.0).await?.filter(|id| *id > last));
            }
        };
        if sampled.is_some() {
            return Ok(sampled);
        }
        // A sample reads a limited range of ids. The indexes find a record wherever it is.
        let first = (self.jitter_sample * PARTITION_COUNT as f64) as usize;
        let (earlier, later): (Vec<Partition>, Vec<Partition>) =
            partitions.iter().partition(|partition| partition.index() < first);
        for part in [&later, &earlier].into_iter().filter(|part| !part.is_empty()) {
            if let Some(due) = store.fetch_due(part.iter().copied().collect(), pick).await?.0.first() {
                return Ok(Some(due.delivery.id));
            }
        }
        let pending = store.fetch_by_partition(&[later, earlier].concat(), pick).await?;
        Ok(pending.first().map(|record| record.delivery.id))
    }
}
