//! The calls of the delivery subsystem.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

use async_trait::async_trait;

use super::{
    client::RowFault,
    outbox::{Outbox, StartRow},
    store::MemoryStore,
};
use crate::{
    model::{
        instance::InstanceId,
        name::Name,
        record::{Lane, Record, RecordId, Settlement, Stop, StopReason, Wait},
    },
    partition::{Partition, PartitionSet},
    rules::fetch::{
        horizon::{Bystanders, Head, Horizon, Server},
        witnesses::Witness,
    },
    store::{
        Allowance, CLOSED, FenceRow, Handlers, IdScan, Pick, RecordStore, Resolution, SettleError, Settled,
        StoreError, Suspicion, WithoutHandler, WriteSet, cancelling::Cancelling, sampled_ids,
    },
};

#[async_trait]
impl RecordStore for MemoryStore {
    async fn fetch_by_partition(
        &self,
        partitions: &[Partition],
        pick: Pick<'_>,
    ) -> Result<Vec<Arc<Record>>, StoreError> {
        let skip: HashSet<RecordId> = pick.skip.iter().copied().collect();
        let is_wanted = |record: &Arc<Record>| is_wanted(record, &skip, pick.handlers);
        // Of all fetches, only those of a hot partition name a single one.
        let call = if partitions.len() == 1 { "fetch of one partition" } else { "fetch by partition" };
        self.call(call, |outbox, now| {
            let pending = partitions.iter().flat_map(|partition| outbox.records.pending(*partition, now));
            pending.filter(is_wanted).take(pick.limit).collect()
        })
        .await
        .and_then(|found: Vec<_>| Allowance::new(pick.bytes).take_all(&found).map(|()| found))
    }

    async fn find_head(
        &self,
        partitions: PartitionSet,
        skip: &[RecordId],
        handlers: &Handlers,
    ) -> Result<Head, StoreError> {
        self.call("find head", |outbox, _| {
            let number = Some(outbox.allocate_xid());
            Head {
                first: outbox.records.head(partitions, skip, handlers),
                horizon: outbox.horizon(),
                xid: number,
            }
        })
        .await
    }

    async fn allocate_xid(&self) -> Result<Option<(Witness, Server)>, StoreError> {
        self.call("draw number", |outbox, _| Some((outbox.witness(), outbox.server()))).await
    }

    async fn find_bystanders(&self, numbers: &[i64]) -> Result<Option<Bystanders>, StoreError> {
        self.call("find bystanders", |outbox, _| Some(outbox.bystanders(numbers))).await
    }

    async fn scan_by_id(&self, scan: IdScan<'_>) -> Result<(Vec<Arc<Record>>, Horizon), StoreError> {
        let skip: HashSet<RecordId> = scan.skip_above().into_iter().collect();
        let is_wanted = |record: &Arc<Record>| is_wanted(record, &skip, scan.pick.handlers);
        let call = if scan.within.is_empty() { "scan by id" } else { "scan of others" };
        self.call(call, |outbox, now| {
            let mut horizon = outbox.horizon();
            let ended =
                |number: &i64| horizon.snapshot.as_ref().is_some_and(|snapshot| snapshot.sees(*number));
            if scan.open.iter().any(ended) {
                return (Vec::new(), horizon);
            }
            let is_within = |id: &RecordId| {
                scan.within.is_empty() || scan.within.iter().any(|(first, last)| (first..=last).contains(&id))
            };
            let ids = scan.from..scan.from.saturating_add(scan.reach);
            horizon.visible = outbox.records.ids(ids.clone()).filter(is_within).take(scan.list).collect();
            let found = outbox.records.scan(scan.partitions, ids, now).filter(is_wanted);
            let found = found.filter(|record| is_within(&record.delivery.id));
            (found.take(scan.pick.limit).collect(), horizon)
        })
        .await
        .and_then(|found| Allowance::new(scan.pick.bytes).take_all(&found.0).map(|()| found))
    }

    async fn fetch_due(
        &self,
        partitions: PartitionSet,
        pick: Pick<'_>,
    ) -> Result<(Vec<Arc<Record>>, i64), StoreError> {
        let skip: HashSet<RecordId> = pick.skip.iter().copied().collect();
        let is_wanted = |record: &Arc<Record>| is_wanted(record, &skip, pick.handlers);
        self.call("fetch due", |outbox, now| {
            let records = &outbox.records;
            let due = partitions.iter().flat_map(|partition| {
                let head = std::cell::LazyCell::new(move || records.pending(partition, now).find(is_wanted));
                records.due(partition, now).filter(move |due| {
                    let was_tried = records.get(due.delivery.id).is_some_and(|row| row.last_error.is_some());
                    was_tried
                        || pick.not_due.is_empty()
                            && head.as_ref().is_none_or(|head| due.delivery.id < head.delivery.id)
                })
            });
            let due = due.filter(|record| !pick.not_due.contains(&record.delivery.handler));
            let mut cancelling = Cancelling::default();
            let due = due
                .filter(|record| pick.due_up_to.is_none_or(|last| record.delivery.id <= last))
                .filter(is_wanted)
                .filter(|due| cancelling.admits(due, outbox.cancelling.contains(&due.delivery.id)));
            (due.take(pick.limit).collect(), outbox.cluster_changes)
        })
        .await
        .and_then(|found: (Vec<_>, _)| Allowance::new(pick.bytes).take_all(&found.0).map(|()| found))
    }

    async fn sample(
        &self,
        partitions: PartitionSet,
        pick: Pick<'_>,
        place: f64,
    ) -> Result<Option<RecordId>, StoreError> {
        self.call("sample", |outbox, now| {
            let all = || outbox.records.ids(RecordId::MIN..RecordId::MAX);
            let (from, to) = sampled_ids((all().next()?, all().next_back()?), place);
            let is_free = |id: RecordId, lane: &Lane| {
                let stop = outbox.stopped_by.get(lane).filter(|stop| **stop != id);
                stop.and_then(|stop| outbox.lanes.get(stop))
                    .is_none_or(|row| row.reason == StopReason::Releasing)
            };
            outbox.records.ids(from + 1..to + 1).rev().filter(|id| !pick.skip.contains(id)).find(|id| {
                outbox.records.get(*id).is_some_and(|row| {
                    let is_picked =
                        partitions.contains(row.new.partition) && pick.handlers.include(&row.new.handler);
                    is_picked && row.is_ready(now) && is_free(*id, &row.lane())
                })
            })
        })
        .await
    }

    async fn first_stops(
        &self,
        partitions: PartitionSet,
        limit: usize,
    ) -> Result<(Vec<Stop>, PartitionSet), StoreError> {
        self.call("stops", |outbox, _| {
            let (mut stops, mut read) = (Vec::new(), PartitionSet::EMPTY);
            for partition in partitions.iter() {
                let more = Vec::from_iter(outbox.stops_from(partition, &Name::default()));
                if !stops.is_empty() && stops.len() + more.len() >= limit {
                    break;
                }
                stops.extend(more);
                read.insert(partition);
            }
            (stops, read)
        })
        .await
    }

    async fn stops_of(&self, keys: &[(Partition, Name)]) -> Result<Vec<Stop>, StoreError> {
        self.call("stops", |outbox, _| {
            let of_key = |(partition, key): &(Partition, Name)| {
                Vec::from_iter(outbox.stops_from(*partition, key).take_while(|stop| stop.lane.key == *key))
            };
            keys.iter().flat_map(of_key).collect()
        })
        .await
    }

    async fn without_handler(
        &self,
        partitions: PartitionSet,
    ) -> Result<(Vec<WithoutHandler>, PartitionSet), StoreError> {
        self.call("without handler", |outbox, _| {
            let waiting = outbox.records.delayed().filter(|(_, row)| row.wait() == Some(Wait::NoHandler));
            let found = waiting.filter(|(_, row)| partitions.contains(row.new.partition));
            let found = found.map(|(id, row)| WithoutHandler {
                id,
                lane: row.lane(),
                record_type: row.new.record_type.clone(),
            });
            (found.collect(), partitions)
        })
        .await
    }

    async fn suspicions(&self, partitions: PartitionSet) -> Result<Vec<Suspicion>, StoreError> {
        self.call("suspicions", |outbox, _| {
            let owners = partitions.iter().map(|partition| Suspicion {
                partition,
                record: None,
                crashes: outbox.crashes[partition.index()],
            });
            let calls = outbox.starts.iter().filter(|(_, start)| partitions.contains(start.partition));
            let calls = calls.map(|(id, start)| Suspicion {
                partition: start.partition,
                record: Some(*id),
                crashes: start.crashes,
            });
            owners.chain(calls).filter(|suspicion| suspicion.crashes > 0).collect()
        })
        .await
    }

    async fn track_calls(
        &self,
        me: InstanceId,
        ended: &[RecordId],
        begun: &[(RecordId, Partition)],
    ) -> Result<(), StoreError> {
        self.call("track call", |outbox, _| {
            for id in ended {
                outbox.starts.remove(id);
            }
            for &(id, partition) in begun {
                let start =
                    outbox.starts.entry(id).or_insert(StartRow { partition, instance: None, crashes: 0 });
                start.instance = Some(me);
            }
        })
        .await
    }

    async fn calm(&self, me: InstanceId, partitions: PartitionSet) -> Result<(), StoreError> {
        self.call("calm", |outbox, _| {
            let owned = |partition: &Partition| outbox.claims[partition.index()].owner == Some(me);
            let owned: Vec<Partition> = partitions.iter().filter(owned).collect();
            owned.iter().for_each(|partition| outbox.crashes[partition.index()] = 0);
            let Outbox { starts, records, .. } = outbox;
            starts.retain(|id, start| !partitions.contains(start.partition) || records.get(*id).is_some());
        })
        .await
    }

    async fn settle(&self, fence: FenceRow, settlements: &[Settlement]) -> Result<Settled, SettleError> {
        let completed = self.completed;
        let (set, faults) = (WriteSet::of(settlements), &[RowFault::Locked, RowFault::Refused]);
        let written = self
            .write("settle", set, faults, |outbox, now| outbox.settle(fence, settlements, completed, now))
            .await?;
        written.ok_or(SettleError::Fenced)
    }

    async fn find_locks(&self, set: &WriteSet) -> Result<BTreeSet<RecordId>, StoreError> {
        self.call("find locks", |outbox, _| outbox.with_fault(RowFault::Locked, set, &self.client)).await
    }

    async fn resolve(&self, fence: FenceRow) -> Result<Resolution, StoreError> {
        self.call("resolve", |outbox, _| {
            outbox.invalidate_fence(fence);
            let counter = outbox.fences.get(&(fence.instance, fence.slot)).copied();
            fence.resolution(counter.unwrap_or(CLOSED))
        })
        .await
    }
}

fn is_wanted(record: &Record, skip: &HashSet<RecordId>, handlers: &Handlers) -> bool {
    !skip.contains(&record.delivery.id) && handlers.include(&record.delivery.handler)
}
