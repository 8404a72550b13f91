//! The tables of one outbox, and the writes shared by several calls.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    journal::{Journal, Written},
    letters::DeadLetters,
    rows::{Row, Rows},
};
use crate::{
    handler::Route,
    model::{
        instance::{Claim, InstanceId, InstanceState},
        name::Name,
        record::{Lane, RecordId, StopReason},
    },
    partition::{PARTITION_COUNT, Partition},
    rules::fetch::{
        horizon::{Bystanders, Horizon, Server},
        witnesses::{Snapshot, Witness},
    },
    store::{CLOSED, FenceRow, Mode, NewInstance},
};

/// The tables of one outbox.
#[derive(Clone, Debug)]
pub(super) struct Outbox {
    /// The server that gave out the numbers and ids. Set by a failover.
    server: i64,
    /// Writes of claims and members that are not reported yet.
    journal: Journal,
    last_id: RecordId,
    /// The ids that are used up between two ids.
    between: RecordId,
    last_number: i64,
    /// The numbers of open transactions, and whether each has drawn ids.
    pub(super) open: BTreeMap<i64, bool>,
    pub(super) records: Rows,
    /// Records that open transactions are about to cancel.
    pub(super) cancelling: BTreeSet<RecordId>,
    /// Archived rows and the time of their completion.
    pub(super) archive: BTreeMap<RecordId, (Row, Instant)>,
    pub(super) dead_letters: DeadLetters,
    /// Stopped lanes by the record that stops them.
    pub(super) lanes: BTreeMap<RecordId, StoppedRow>,
    /// The record that has stopped each of those lanes. A lane has at most one stop.
    pub(super) stopped_by: BTreeMap<Lane, RecordId>,
    pub(super) instances: BTreeMap<InstanceId, InstanceRow>,
    pub(super) fences: BTreeMap<(InstanceId, u32), i64>,
    pub(super) claims: [Claim; PARTITION_COUNT],
    /// The time of the last claim per partition.
    pub(super) claimed: [Option<Instant>; PARTITION_COUNT],
    /// Crashes of the owners per partition.
    pub(super) crashes: [u32; PARTITION_COUNT],
    /// Tracked calls by their records.
    pub(super) starts: BTreeMap<RecordId, StartRow>,
    pub(super) cluster_changes: i64,
    pub(super) routes: BTreeSet<Route>,
    /// When each was last published.
    pub(super) published: BTreeMap<Route, Instant>,
    /// The new ids of renamed handlers, by their former ids.
    pub(super) successors: BTreeMap<String, String>,
    /// The time at which each key was inserted.
    pub(super) dedup_keys: HashMap<String, super::dedup::DedupRow>,
    /// How the records are delivered. Set by a process that starts in claimed mode.
    pub(super) mode: Mode,
    pub(super) paused: BTreeSet<Name>,
    pub(super) requests: crate::store::Requests,
    pub(super) periodic: BTreeMap<String, crate::rules::periodic::Progress>,
    /// The time until which each shared rate is reserved.
    pub(super) rates: BTreeMap<String, std::time::SystemTime>,
    /// The origin of times that are reported as numbers.
    pub(super) created: Instant,
    /// The last report of each worker, and the times of its first and last one.
    pub(super) reports: BTreeMap<InstanceId, (NewInstance, String, std::ops::Range<Instant>)>,
}

/// One row of `outbox_lane`.
#[derive(Clone, Debug)]
pub(super) struct StoppedRow {
    /// The lane of the stopping record.
    pub(super) lane: Lane,
    /// All lanes that share the stop, that one included.
    pub(super) lanes: BTreeSet<Lane>,
    pub(super) reason: StopReason,
    pub(super) held: u64,
    pub(super) since: Instant,
    /// The id up to which the held records are pending again, while the reason is releasing.
    pub(super) released_to: RecordId,
}

impl StoppedRow {
    /// Each new owner stops an unroutable lane anew, so its wait is that of its record.
    pub(super) fn waits_since(&self, record: Option<&super::rows::Row>) -> Instant {
        record.filter(|_| self.reason == StopReason::Unroutable).map_or(self.since, |row| row.waiting_since)
    }
}

/// One row of `outbox_start`.
#[derive(Clone, Copy, Debug)]
pub(super) struct StartRow {
    pub(super) partition: Partition,
    pub(super) instance: Option<InstanceId>,
    pub(super) crashes: u32,
}

/// One row of `outbox_instance`.
#[derive(Clone, Debug)]
pub(super) struct InstanceRow {
    pub(super) name: String,
    pub(super) version: String,
    pub(super) state: InstanceState,
    pub(super) beat: i64,
    pub(super) session_lock: i64,
    pub(super) started: Instant,
    pub(super) last_beat: Instant,
}

impl Outbox {
    pub(super) fn new(server: i64, journaled: bool) -> Self {
        let mut new = Self {
            server,
            journal: Journal::default(),
            last_id: 0,
            requests: Default::default(),
            paused: BTreeSet::new(),
            periodic: BTreeMap::new(),
            rates: BTreeMap::new(),
            created: Instant::now(),
            reports: BTreeMap::new(),
            between: 0,
            last_number: 0,
            open: BTreeMap::new(),
            records: Rows::default(),
            cancelling: BTreeSet::new(),
            archive: BTreeMap::new(),
            dead_letters: DeadLetters::new(),
            lanes: BTreeMap::new(),
            stopped_by: BTreeMap::new(),
            instances: BTreeMap::new(),
            fences: BTreeMap::new(),
            claims: [Claim::default(); PARTITION_COUNT],
            claimed: [None; PARTITION_COUNT],
            crashes: [0; PARTITION_COUNT],
            starts: BTreeMap::new(),
            cluster_changes: 0,
            routes: BTreeSet::new(),
            published: BTreeMap::new(),
            successors: BTreeMap::new(),
            dedup_keys: HashMap::new(),
            mode: Mode::default(),
        };
        if journaled {
            new.open_journal();
        }
        new
    }

    /// Uses up so many ids between two ids from now on.
    pub(super) fn use_up_between(&mut self, ids: RecordId) {
        self.between = ids;
    }

    /// Begins to keep the writes.
    pub(super) fn open_journal(&mut self) {
        self.journal.open();
        self.records.open_journal();
    }

    /// The writes since the last call.
    pub(super) fn take_journal(&mut self) -> impl Iterator<Item = Written> + use<> {
        self.journal.take().into_iter().chain(self.records.take_journal())
    }

    /// Continues on another server, without the open transactions of the server before.
    pub(super) fn fail_over(&mut self, server: i64, before: Option<&Self>) {
        self.server = server;
        self.last_id = before.map_or(self.last_id, |before| before.last_id);
        self.open.clear();
        self.cancelling.clear();
        drop(self.take_journal());
    }

    /// Writes the claim of a partition.
    pub(super) fn write_claim(&mut self, partition: Partition, claim: Claim) {
        self.claims[partition.index()] = claim;
        let Claim { owner, generation } = claim;
        self.journal.push(|| Written::Claimed { partition, owner, generation });
    }

    /// Writes the state of a member.
    pub(super) fn write_state(&mut self, instance: InstanceId, state: InstanceState) {
        if let Some(row) = self.instances.get_mut(&instance) {
            row.state = state;
            self.journal.push(|| Written::Member { instance, state });
        }
    }

    /// Draws the number of a transaction.
    pub(super) fn allocate_xid(&mut self) -> i64 {
        self.last_number += 1;
        self.last_number
    }

    /// How far the ids are resolved.
    pub(super) fn horizon(&self) -> Horizon {
        let snapshot = Snapshot { end: self.last_number + 1, open: self.open.keys().copied().collect() };
        let (server, last_id) = (self.server(), self.last_id);
        Horizon { server, last_id, snapshot: Some(snapshot), ..Horizon::default() }
    }

    pub(super) fn server(&self) -> Server {
        Server(self.server)
    }

    /// Begins a transaction and returns its number.
    pub(super) fn begin(&mut self) -> i64 {
        let number = self.allocate_xid();
        self.open.insert(number, false);
        number
    }

    /// Those of the transactions that are open and have drawn no id.
    pub(super) fn bystanders(&self, numbers: &[i64]) -> Bystanders {
        let stands_by = |number: &i64| self.open.get(number) == Some(&false);
        let numbers = numbers.iter().copied().filter(stands_by).collect();
        Bystanders { server: self.server(), last_id: self.last_id, xids: numbers }
    }

    /// The last id, and a number that no transaction has.
    pub(super) fn witness(&mut self) -> Witness {
        Witness { last_id: self.last_id, xid: self.allocate_xid() }
    }

    /// Draws an id. The id is used up even if its transaction rolls back.
    pub(super) fn draw_id(&mut self) -> RecordId {
        self.last_id += 1 + self.between;
        self.last_id
    }

    /// The fence: moves the counter on. Returns false if the row does not have the expected counter.
    pub(super) fn move_fence(&mut self, fence: FenceRow) -> bool {
        let FenceRow { instance, slot, .. } = fence;
        if self.fences.get(&(instance, slot)) == Some(&CLOSED) {
            self.journal.push(|| Written::Refused { instance });
        }
        self.write_fence(fence, fence.moved())
    }

    /// Makes a settle with a lost reply ineffective, unless it was written.
    pub(super) fn invalidate_fence(&mut self, fence: FenceRow) {
        self.write_fence(fence, fence.invalidated());
    }

    fn write_fence(&mut self, fence: FenceRow, next: FenceRow) -> bool {
        let server = self.server();
        match self.fences.get_mut(&(fence.instance, fence.slot)) {
            Some(counter) if *counter == fence.counter && fence.server == server => {
                *counter = next.counter;
                true
            }
            _ => false,
        }
    }

    /// Closes the fence rows of an instance, so that a later write finds no counter.
    pub(super) fn close_fences(&mut self, instance: InstanceId) {
        let rows = self.fences.range_mut((instance, 0)..=(instance, u32::MAX));
        rows.for_each(|(_, counter)| *counter = CLOSED);
    }

    /// Counts the crash of an instance that was evicted because it was silent.
    pub(super) fn count_crash(&mut self, instance: InstanceId) {
        for (claim, crashes) in self.claims.iter().zip(&mut self.crashes) {
            *crashes += u32::from(claim.owner == Some(instance));
        }
        for start in self.starts.values_mut().filter(|start| start.instance == Some(instance)) {
            (start.instance, start.crashes) = (None, start.crashes + 1);
        }
    }

    /// Whether an instance may own partitions.
    pub(super) fn is_live(&self, instance: InstanceId) -> bool {
        self.instances.get(&instance).is_some_and(|row| row.state.is_live())
    }

    /// Deletes archived rows and dedup keys of these ages. Returns their number.
    pub(super) fn purge_others(&mut self, older_than: Duration, dedup: Duration, now: Instant) -> u64 {
        let before = self.archive.len() + self.dedup_keys.len();
        self.archive.retain(|_, (_, at)| now.saturating_duration_since(*at) < older_than);
        self.dedup_keys.retain(|_, row| now.saturating_duration_since(row.created) < dedup);
        (before - self.archive.len() - self.dedup_keys.len()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_counts_for_what_was_owned_and_for_the_calls_under_way() {
        let mut outbox = Outbox::new(1, false);
        let (dead, other) = (InstanceId::generate(), InstanceId::generate());
        let [one, two] = [Partition::of("a"), Partition::of("b")];
        for (partition, owner, record) in [(one, dead, 1), (two, other, 2)] {
            outbox.write_claim(partition, Claim { owner: Some(owner), ..Claim::default() });
            outbox.starts.insert(record, StartRow { partition, instance: Some(owner), crashes: 0 });
        }
        outbox.count_crash(dead);
        assert_eq!([one, two].map(|partition| outbox.crashes[partition.index()]), [1, 0]);
        let starts: Vec<_> = outbox.starts.values().map(|start| (start.instance, start.crashes)).collect();
        assert_eq!(starts, [(None, 1), (Some(other), 0)]);
    }
}
