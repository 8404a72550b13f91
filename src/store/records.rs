//! The calls of the delivery subsystem: read records, write outcomes.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;

use super::{FenceRow, Resolution, StoreError, WriteSet};
use crate::{
    model::{
        instance::InstanceId,
        name::Name,
        record::{Record, RecordId, Settlement, Stop},
    },
    partition::{Partition, PartitionSet},
    rules::fetch::{
        horizon::{Bystanders, Head, Horizon, Server},
        witnesses::Witness,
    },
};

/// The calls of the delivery subsystem.
#[async_trait]
#[doc(hidden)]
pub trait RecordStore: Send + Sync + 'static {
    /// Pending records of these partitions: partition after partition, in id order from the head of each.
    async fn fetch_by_partition(
        &self,
        partitions: &[Partition],
        pick: Pick<'_>,
    ) -> Result<Vec<Arc<Record>>, StoreError>;

    /// The id of the head of these partitions and handlers, without the records in `skip`. It reads past the records of
    /// other handlers.
    async fn find_head(
        &self,
        partitions: PartitionSet,
        skip: &[RecordId],
        handlers: &Handlers,
    ) -> Result<Head, StoreError>;

    /// Reads the last id, then draws the number of a transaction. `None` on a database without such numbers.
    async fn allocate_xid(&self) -> Result<Option<(Witness, Server)>, StoreError> {
        Ok(None)
    }

    /// Which of these transactions have written no record. `None` on a database without such numbers.
    async fn find_bystanders(&self, _: &[i64]) -> Result<Option<Bystanders>, StoreError> {
        Ok(None)
    }

    /// Pending records of a range of ids in id order, and the horizon of the same moment. MySQL and MariaDB
    /// also return pending records below `from`, at least those of the same keys, and the ids that they have seen above the range. PostgreSQL
    /// may return no records if one of the transactions in `open` has ended.
    async fn scan_by_id(&self, scan: IdScan<'_>) -> Result<(Vec<Arc<Record>>, Horizon), StoreError>;

    /// A number that changes with each commit of another connection. `None` unless the database reads it at
    /// almost no cost.
    async fn version(&self) -> Result<Option<i64>, StoreError> {
        Ok(None)
    }

    /// Delayed records of these partitions whose time has come, the longest due first; and the count of the
    /// cluster's changes, see [`ClusterStore`](super::ClusterStore). A record that was never tried is left out while
    /// `pick` would take an older pending record of its partition, which may be of its key.
    async fn fetch_due(
        &self,
        partitions: PartitionSet,
        pick: Pick<'_>,
    ) -> Result<(Vec<Arc<Record>>, i64), StoreError>;

    /// The id of a record that is pending or due and does not wait behind another, at or shortly before a place in
    /// the table: from 0, the oldest row, to 1, the newest. Reads a limited range of ids, so `None` proves nothing.
    async fn sample(
        &self,
        partitions: PartitionSet,
        pick: Pick<'_>,
        place: f64,
    ) -> Result<Option<RecordId>, StoreError>;

    /// All stopped lanes of the lowest of these partitions, and which partitions those are: as many as have fewer than
    /// `limit` together, and at least one.
    async fn first_stops(
        &self,
        partitions: PartitionSet,
        limit: usize,
    ) -> Result<(Vec<Stop>, PartitionSet), StoreError>;

    /// The records that were delayed for lack of their handler or type in the lowest of these partitions, and which partitions
    /// those are: at least one.
    async fn without_handler(
        &self,
        partitions: PartitionSet,
    ) -> Result<(Vec<WithoutHandler>, PartitionSet), StoreError>;

    /// The stopped lanes of these keys, of all handlers.
    async fn stops_of(&self, keys: &[(Partition, Name)]) -> Result<Vec<Stop>, StoreError>;

    /// The stopped lanes of these partitions.
    async fn stops(&self, mut partitions: PartitionSet) -> Result<Vec<Stop>, StoreError> {
        let mut all = Vec::new();
        while !partitions.is_empty() {
            let (stops, read) = self.first_stops(partitions, STOPS_PER_READ).await?;
            all.extend(stops);
            partitions = partitions.without(read);
        }
        Ok(all)
    }

    /// The counts of crashes of the earlier owners of these partitions, and of tracked calls in these
    /// partitions.
    async fn suspicions(&self, partitions: PartitionSet) -> Result<Vec<Suspicion>, StoreError>;

    /// Stops tracking the calls of `ended`, then records that an instance is about to handle `begun`, in one round
    /// trip. A crash of the instance counts against the records whose calls are tracked.
    async fn track_calls(
        &self,
        me: InstanceId,
        ended: &[RecordId],
        begun: &[(RecordId, Partition)],
    ) -> Result<(), StoreError>;

    /// Tracks the call of one record.
    async fn track_call(&self, me: InstanceId, partition: Partition, id: RecordId) -> Result<(), StoreError> {
        self.track_calls(me, &[], &[(id, partition)]).await
    }

    /// Stops tracking the call of one record, whoever began it.
    async fn end_tracking(&self, id: RecordId) -> Result<(), StoreError> {
        self.track_calls(InstanceId::generate(), &[id], &[]).await
    }

    /// Clears the counts of crashes of partitions that `me` owns, because no owner has crashed for a long
    /// time.
    async fn calm(&self, me: InstanceId, partitions: PartitionSet) -> Result<(), StoreError>;

    /// Writes outcomes and moves the counter of the fence row on, all or nothing.
    async fn settle(&self, fence: FenceRow, settlements: &[Settlement]) -> Result<Settled, SettleError>;

    /// The ids of the set that name a row which another transaction has locked. Waits for no such row.
    async fn find_locks(&self, _: &WriteSet) -> Result<BTreeSet<RecordId>, StoreError> {
        Ok(BTreeSet::new())
    }

    /// Fails if no record can be completed, as behind a lock on their table or on the archive.
    async fn probe_records(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Finds out what became of a settle whose reply was lost, and makes the result final: if the counter
    /// still has the value of `fence`, moves it on by two, then reads it. May be repeated.
    async fn resolve(&self, fence: FenceRow) -> Result<Resolution, StoreError>;
}

/// The result of a settle that was written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settled {
    /// The number of records written, without holds.
    pub applied: usize,
    /// The number of records held. If it is lower than asked for, a lane was released meanwhile, and its
    /// records stay pending.
    pub held: usize,
    /// The number of lanes that are released in steps, or may be: the caller reads their stops again.
    pub releasing: usize,
    /// The number of the transaction that wrote the settle, and the server that gave the number. `None` on a
    /// database without such numbers.
    pub xid: Option<(i64, Server)>,
}

/// Why a settle was not written, or may not have been written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SettleError {
    /// The settle was written and the fence row has moved on, but the database has skipped some of its records.
    #[error("{}", super::Ignored)]
    Ignored {
        /// What was written.
        settled: Settled,
        /// The records that are unchanged.
        records: Vec<RecordId>,
    },
    /// Another process has closed the fence row or moved it on: this instance has been evicted.
    #[error("fenced: the fence row of this instance is gone or closed")]
    Fenced,
    /// The statement failed or its reply was lost: call [`RecordStore::resolve`].
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Which records a fetch takes.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Pick<'a> {
    /// The ids to leave out.
    pub skip: &'a [RecordId],
    /// The handlers whose records are taken.
    pub handlers: &'a Handlers,
    /// The handlers among them whose due records are left out. If there are any, only retries are read, because a first
    /// attempt could overtake one of those records.
    pub not_due: &'a [Name],
    /// The highest id of a due record that is taken. The read walks past all others.
    pub due_up_to: Option<RecordId>,
    /// The most records.
    pub limit: usize,
    /// The most payload bytes. A read of several records that exceeds it fails.
    pub bytes: usize,
}

impl<'a> Pick<'a> {
    /// The records of all handlers.
    pub fn new(skip: &'a [RecordId], limit: usize) -> Self {
        Self { skip, handlers: &Handlers::Every, not_due: &[], due_up_to: None, limit, bytes: usize::MAX }
    }

    /// What may be read in addition to these records: at least one more.
    pub(crate) fn after(self, records: &[Arc<Record>]) -> Self {
        let bytes = self.bytes.saturating_sub(records.iter().map(|record| record.size()).sum());
        Self { limit: self.limit.saturating_sub(records.len()).max(1), bytes, ..self }
    }
}

/// The handlers whose records a fetch takes. The ids are valid names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub enum Handlers {
    /// All handlers.
    #[default]
    Every,
    /// One handler.
    Only(Name),
    /// Any number of handlers.
    AnyOf(Vec<Name>),
    /// All handlers but these, known to this build or not.
    Except(Vec<Name>),
}

impl Handlers {
    /// Whether a fetch takes the records of this handler.
    pub fn include(&self, handler: &str) -> bool {
        match self {
            Self::Every => true,
            Self::Only(one) => *one == *handler,
            Self::AnyOf(some) => some.iter().any(|one| *one == *handler),
            Self::Except(others) => others.iter().all(|other| *other != *handler),
        }
    }
}

/// A range of record ids to scan, in id order.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct IdScan<'a> {
    /// The partitions whose records are taken.
    pub partitions: PartitionSet,
    /// The first id.
    pub from: RecordId,
    /// The number of ids in the range.
    pub reach: i64,
    /// If not empty: only these ids of the range, as first and last ids in ascending order. Always empty on a
    /// database without numbers of transactions.
    pub within: &'a [(RecordId, RecordId)],
    /// The most ids that the horizon lists of those that the snapshot sees. Always 0 on a database without
    /// numbers.
    pub list: usize,
    /// Numbers of transactions. If one of them has ended, the caller discards the result.
    pub open: &'a [i64],
    /// The ids that an earlier scan has seen ahead, in order. Only these are taken, and nothing below is read.
    pub ahead: Option<&'a [RecordId]>,
    /// Which records of the range are taken. The ids to leave out may be below the range, too.
    pub pick: Pick<'a>,
}

impl IdScan<'_> {
    /// The ids to leave out that are at or above `from`.
    pub(crate) fn skip_above(&self) -> Vec<RecordId> {
        self.pick.skip.iter().copied().filter(|id| *id >= self.from).collect()
    }
}

/// Crashes that evictors have counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspicion {
    /// The partition whose owners crashed.
    pub partition: Partition,
    /// The record of the tracked calls that had not ended; `None` if the count is of the partition.
    pub record: Option<RecordId>,
    /// The number of crashes.
    pub crashes: u32,
}

/// The ids that a sample reads: those above the first, up to the second. The arguments are the lowest and the highest
/// id in the table, and a place between them.
pub(crate) fn sampled_ids((lowest, highest): (RecordId, RecordId), place: f64) -> (RecordId, RecordId) {
    const REACH: RecordId = 65_536;
    let last = highest.saturating_sub((highest.saturating_sub(lowest) as f64 * (1.0 - place)) as RecordId);
    (last.saturating_sub(REACH), last)
}

/// The stopped lanes that one statement reads.
pub(crate) const STOPS_PER_READ: usize = 2_000;
/// The most held records of a lane that return at once when the lane is released. More records return in
/// steps.
pub(crate) const RETURNED_AT_ONCE: u64 = 1_000;
/// The number of held records that one step returns.
pub(crate) const RETURNED_BY_A_STEP: usize = 500;
/// The size of the first step of a release that begins small. Each further step doubles it.
pub(crate) const RETURNED_FIRST: usize = 1;

/// A record that was delayed for lack of its handler or type.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct WithoutHandler {
    pub(crate) id: RecordId,
    pub(crate) lane: crate::model::record::Lane,
    pub(crate) record_type: Name,
}
