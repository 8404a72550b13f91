//! Lists and reads records behind a backlog.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use async_trait::async_trait;

use super::{
    rows::{Row, Rows},
    store::MemoryStore,
};
use crate::{
    model::record::{Record, RecordId, Status},
    partition::PartitionSet,
    store::{
        Allowance, Handlers, LISTING_REACH, Listed, Listing, LookaheadStore, StoreError,
        cancelling::Cancelling,
    },
};

#[async_trait]
impl LookaheadStore for MemoryStore {
    async fn list_ready(
        &self,
        partitions: PartitionSet,
        handlers: &Handlers,
        after: RecordId,
        limit: usize,
    ) -> Result<Listing, StoreError> {
        self.call("list ready", |outbox, now| {
            list(&outbox.records, (partitions, handlers), after, limit, |_, row| row.is_ready(now))
        })
        .await
    }

    async fn first_pending(
        &self,
        partitions: PartitionSet,
        skip: &[RecordId],
        handlers: &Handlers,
        after: RecordId,
    ) -> Result<Listing, StoreError> {
        let skip = BTreeSet::from_iter(skip.iter().copied());
        let is_wanted = |id, row: &Row| row.status == Status::Pending && !skip.contains(&id);
        self.call("first pending", |outbox, _| {
            list(&outbox.records, (partitions, handlers), after, 1, is_wanted)
        })
        .await
    }

    async fn first_passed(&self, picked: &[Listed], skip: &[RecordId]) -> Result<Vec<Listed>, StoreError> {
        let ids = || picked.iter().map(|(id, _)| *id);
        let (highest, skip) = (ids().max(), BTreeSet::from_iter(ids().chain(skip.iter().copied())));
        let partitions: PartitionSet = picked.iter().map(|(_, lane)| lane.partition).collect();
        self.call("first passed", |outbox, now| {
            let keys = BTreeSet::from_iter(ids().filter_map(|id| Some(outbox.records.get(id)?.lane().key)));
            let mut firsts = BTreeMap::new();
            let records = &outbox.records;
            let is_untried =
                |due: &Arc<Record>| records.get(due.delivery.id).is_some_and(|row| row.last_error.is_none());
            let ready = |partition| {
                records.pending(partition, now).chain(records.due(partition, now).filter(is_untried))
            };
            for record in partitions.iter().flat_map(ready) {
                let id = record.delivery.id;
                if Some(id) < highest && keys.contains(&record.delivery.key) && !skip.contains(&id) {
                    firsts.entry(record.lane()).and_modify(|first| *first = id.min(*first)).or_insert(id);
                }
            }
            firsts.into_iter().map(|(lane, id)| (id, lane)).collect()
        })
        .await
    }

    async fn read_ready(&self, ids: &[RecordId], bytes: usize) -> Result<Vec<Arc<Record>>, StoreError> {
        self.call("read ready", |outbox, now| {
            let mut cancelling = Cancelling::default();
            let read = |id: &RecordId| {
                let row = outbox.records.get(*id).filter(|row| row.is_ready(now))?;
                let record = row.record(*id, now);
                (row.status == Status::Pending || cancelling.admits(&record, outbox.cancelling.contains(id)))
                    .then_some(record)
            };
            BTreeSet::from_iter(ids).into_iter().filter_map(read).collect()
        })
        .await
        .and_then(|found: Vec<_>| Allowance::new(bytes).take_all(&found).map(|()| found))
    }
}

fn list(
    records: &Rows,
    (partitions, handlers): (PartitionSet, &Handlers),
    after: RecordId,
    limit: usize,
    is_wanted: impl Fn(RecordId, &Row) -> bool,
) -> Listing {
    let later = || records.ids(after.saturating_add(1)..RecordId::MAX);
    let Some((from, highest)) = later().next().zip(later().next_back()) else {
        return Listing { rows: Vec::new(), listed_to: after, highest: after };
    };
    let to = highest.min(from.saturating_add(LISTING_REACH - 1));
    let rows = later().take_while(|id| *id <= to).filter_map(|id| {
        let row = records.get(id)?;
        let is_taken = partitions.contains(row.new.partition) && handlers.include(&row.new.handler);
        (is_taken && is_wanted(id, row)).then(|| (id, row.lane()))
    });
    Listing::new(rows.take(limit).collect(), limit, to, highest)
}
