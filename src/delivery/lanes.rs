//! The lanes: the records in memory by key and handler, and what keeps each lane in order.

mod admission;
mod effects;
mod fetches;
mod intake;
mod lane;
mod limits;
mod lists;
mod load;
mod memory;
mod missing;
mod names;
mod outcomes;
mod parked;
mod queue;
mod ready;
mod releases;
mod requeue;
mod split;
mod stop;
mod suspects;
mod table;
mod turns;
mod unwritable;

use std::time::Duration;

use tokio::time::Instant;

pub(super) use self::{effects::Effects, load::LaneLoad, parked::REVIEWED_AT_ONCE};
use self::{
    fetches::Fetches, memory::Memory, names::Names, parked::Parked, ready::Ready, releases::Releases,
    suspects::Suspects, table::LaneTable,
};
use super::{
    absences::Absences,
    fairness::shares::{FreeCalls, Shares},
    outage::Review,
    outcome::Run,
    work::{FetchStart, InMemory, LaneId},
};
use crate::{
    handler::Groups,
    model::record::{Change, Lane, Record, RecordId},
    partition::{PARTITION_COUNT, Partition, PartitionSet},
    rules::{cluster::handover::Handlers, crashes::CrashTracking, fairness::tenants::TenantSeparator},
    store::Suspicion,
    telemetry::Signal,
};

/// The lanes of one instance. No async, no IO, no clock: what they want of other stages becomes an effect.
pub(super) struct Lanes {
    /// The lanes in memory. Added by `admit` and the lists of stops, removed once idle.
    table: LaneTable,
    /// Which stored lanes share a lane in memory. Written from the lists of stops.
    names: Names,
    /// What this build lacks, and for how long no live worker has had it. Written from the reports that fetches read.
    absences: Absences,
    /// The lanes that may run. Offered whenever a lane may have become ready, popped by `next_run`.
    ready: Ready,
    /// The records in memory. Added by `admit`, removed when their outcome is durable or they are requeued.
    memory: Memory,
    /// The lanes whose rows in the fetch under way are stale. Begun and ended by the dispatcher with each
    /// fetch.
    fetches: Fetches,
    /// Lanes whose held records return in steps. Written from the lists of stops, until a list lacks the
    /// lane.
    releases: Releases,
    /// Records and partitions that may have crashed earlier owners. Written from the lists of suspicions.
    suspects: Suspects,
    /// What the lanes want of other stages. Taken by the dispatcher after each event.
    effects: Effects,
    /// Whether a record was missed because its detached lane has yet to drain. Set by `admit`, cleared by `begin_fetch`.
    is_rejoining: bool,
}

impl Lanes {
    /// A record that has met `max_crashes` crashes fails.
    pub(super) fn new(max_crashes: u32, shares: Shares, groups: Groups) -> Self {
        Self {
            names: Names::new(groups),
            absences: Absences::default(),
            table: LaneTable::default(),
            memory: Memory::new(shares.limits()),
            ready: Ready::new(shares),
            fetches: Fetches::default(),
            releases: Releases::default(),
            suspects: Suspects::new(max_crashes),
            effects: Effects::default(),
            is_rejoining: false,
        }
    }

    /// Lets the tenants of each handler take turns, if keys name them.
    pub(super) fn with_tenants(mut self, separator: TenantSeparator) -> Self {
        self.ready.queue_by_tenant(separator.is_set());
        self.table.separator = separator;
        self
    }

    pub(super) fn tenants(&self) -> &TenantSeparator {
        &self.table.separator
    }

    /// The effects since the last call.
    pub(super) fn take_effects(&mut self) -> Effects {
        self.stop_unroutable_lanes();
        // The next event is likely to bring about as many writes.
        let next = Effects { writes: Vec::with_capacity(self.effects.writes.len()), ..Effects::default() };
        std::mem::replace(&mut self.effects, next)
    }

    pub(super) fn in_memory(&self) -> InMemory {
        InMemory { records: self.memory.records(), bytes: self.memory.bytes() }
    }

    pub(super) fn partition_of(&self, lane: LaneId) -> Option<Partition> {
        self.table.get(lane).map(|state| state.name.partition)
    }

    pub(super) fn begin_fetch(&mut self) -> FetchStart {
        self.is_rejoining = false;
        FetchStart { seq: self.fetches.begin(), skip: self.memory.ids(), bytes: self.memory.bytes() }
    }

    /// The records of the fetch were admitted, or the fetch has failed.
    pub(super) fn end_fetch(&mut self) {
        self.fetches.end();
    }

    /// A fetch has brought all that was pending in these partitions.
    pub(super) fn fetched_all_of(&mut self, partitions: PartitionSet) {
        self.releases.see(partitions);
    }

    /// The partitions with lanes that are released in steps.
    pub(super) fn releasing(&self) -> PartitionSet {
        self.releases.partitions()
    }

    /// Takes over the suspicions of these partitions: what may have crashed their earlier owners.
    pub(super) fn take_suspicions(&mut self, list: &[Suspicion], of: PartitionSet, now: Instant) {
        let partitions = self.suspects.take_list(of, list, now);
        if !partitions.is_empty() {
            self.effects.signals.push(Signal::CrashesSuspected { partitions });
        }
    }

    /// Some fetched records of these partitions were not admitted.
    pub(super) fn mark_missed(&mut self, partitions: PartitionSet) {
        self.effects.missed = self.effects.missed.union(partitions);
    }

    /// The next run of a ready lane.
    pub(super) fn next_run(&mut self, calls: FreeCalls, now: Instant) -> Option<Run> {
        self.ready.pass_turns_on(&mut self.table, |record| self.suspects.company(record));
        self.ready.next_run(&mut self.table, calls, now)
    }

    /// The handlers with runs in flight, by partition.
    pub(super) fn running_handlers(&self) -> [Handlers; PARTITION_COUNT] {
        let mut running = [0; PARTITION_COUNT];
        for (_, state) in self.table.iter() {
            running[state.name.partition.index()] |= state.run().map_or(0, |run| run.handler);
        }
        running
    }

    /// Offers the lanes of partitions in which a handler is no longer barred.
    pub(super) fn offer_all(&mut self, partitions: PartitionSet) {
        let lanes = self.table.iter().filter(|(_, state)| partitions.contains(state.name.partition));
        for lane in Vec::from_iter(lanes.map(|(lane, _)| lane)) {
            if let Some(state) = self.table.get_mut(lane) {
                self.ready.offer(state, lane);
            }
        }
    }

    /// When the next waiting lane may run, if only its rate delays it.
    pub(super) fn next_start(&self, now: Instant) -> Option<Instant> {
        self.ready.next_start(now)
    }

    /// Asks for the next steps of releases, at least `pause` after the last steps. Returns whether a lane is
    /// released in steps.
    pub(super) fn ask_for_steps(&mut self, pause: Duration, now: Instant) -> bool {
        if self.releases.is_empty() {
            return false;
        }
        let table = &self.table;
        let has_few = |lane: &Lane, most| {
            let state = table.of(lane).and_then(|lane| table.get(lane));
            state.is_none_or(|state| state.queue.len() <= most && state.holds == 0 && !state.is_unwritable)
        };
        for (lane, record, records) in self.releases.due(pause, now, has_few) {
            let lane = self.table.of_or_insert(&lane);
            self.write_lane(lane, record, Change::Release { records });
        }
        true
    }

    /// When to ask for steps again, if the pause delays one.
    pub(super) fn next_step(&self) -> Option<Instant> {
        self.releases.next_step()
    }

    /// Limits the runs of the handlers that ramp up, and lets blocked members of groups run only their probes.
    pub(super) fn follow_circuits(&mut self, review: &Review) {
        self.ready.follow_circuits(&self.table, review);
    }

    /// Lets the lane of an admitted probe run first. Returns the record that the handler will be called with, if any.
    pub(super) fn lead_with(&mut self, probe: &Record, handler: usize) -> Option<RecordId> {
        if !self.ready.is_blocked(handler) {
            return Some(probe.delivery.id);
        }
        let lane = self.table.of(&self.names.of(&probe.lane()))?;
        self.ready.lead_with(self.table.get(lane)?, lane, handler)
    }

    /// Makes a probe of a lane that waits only for this blocked handler. `choose` gets the heads of those lanes, sorted.
    pub(super) fn lead_with_one_of(
        &mut self,
        handler: usize,
        choose: impl FnOnce(Vec<RecordId>) -> Option<RecordId>,
    ) -> Option<RecordId> {
        let lanes = self.ready.callable(&self.table, handler);
        let lane = *lanes.get(&choose(lanes.keys().copied().collect())?)?;
        self.ready.lead_with(self.table.get(lane)?, lane, handler)
    }

    /// Whether a probe of this handler has yet to be called or to end.
    pub(super) fn is_probing(&self, handler: usize, probe: RecordId) -> bool {
        self.memory.is_active(probe) && self.ready.will_call(&self.table, handler, probe)
    }

    pub(super) fn is_in_memory(&self, id: RecordId) -> bool {
        self.memory.knows(id)
    }

    /// The places in memory of the records of the handler with this number.
    pub(super) fn of_handler(&self, number: usize) -> usize {
        self.memory.of_handler(number)
    }

    /// Partitions that were owned for `after` without a crash. They are no longer suspected.
    pub(super) fn clear_suspicion(&mut self, after: Duration, now: Instant) -> PartitionSet {
        let cleared = self.suspects.clear_suspicion(after, now);
        if !cleared.is_empty() {
            self.review_tracking();
        }
        cleared
    }

    /// The stops that are not at work. Another process may have changed any of them.
    pub(super) fn parked(&mut self) -> &mut Parked {
        &mut self.table.parked
    }

    /// Stops tracking the queued records of partitions that are no longer tracked.
    fn review_tracking(&mut self) {
        for state in self.table.states_mut() {
            let tracking = self.suspects.tracking(state.name.partition, None);
            state
                .queue
                .iter_mut()
                .filter(|item| item.tracking == CrashTracking::Tracked)
                .for_each(|item| item.tracking = tracking);
        }
    }
}

#[cfg(test)]
mod tests;
