//! The station of the lanes: the records in memory, the order in which they run, and the stopped lanes.

mod intake;

use std::time::Duration;

use tokio::time::Instant;

use super::{
    book::Book,
    lists,
    parked::Parked,
    survey::{self, Survey},
    wishes::Wishes,
};
use crate::{
    delivery::{
        outage::Review,
        outcome::{LaneRun, Outcome, Run},
        scope::{Keys, Scope, key_of},
        shares::{Shares, Vacancy},
        work::{Batch, Items, LaneId, Origin, Write},
    },
    handler::Groups,
    model::record::{Change, Lane, Record, RecordId, Settlement, Stop, StopReason},
    partition::{Partition, PartitionSet},
    rules::lifecycle::lane_goes_on,
    state::ownership::Permit,
    store::{Settled, Suspicion},
    telemetry::Signal,
};

/// The front of the station. No async, no IO, no clock: what the lanes want of others becomes a wish.
pub(in crate::delivery) struct Lanes(Book);

impl Lanes {
    /// A station without lanes. A record that has met `max_crashes` crashes fails.
    pub(in crate::delivery) fn new(max_crashes: u32, shares: Shares, groups: Groups) -> Self {
        Self(Book::new(max_crashes, shares, groups))
    }

    /// The wishes since the last call.
    pub(in crate::delivery) fn take_wishes(&mut self) -> Wishes {
        self.0.stop_unroutable_lanes();
        // The next event is likely to bring about as many writes.
        let next = Wishes { writes: Vec::with_capacity(self.0.wishes.writes.len()), ..Wishes::default() };
        std::mem::replace(&mut self.0.wishes, next)
    }

    /// Records in memory, and the bytes of their payloads.
    pub(in crate::delivery) fn in_memory(&self) -> (usize, usize) {
        (self.0.memory.records(), self.0.memory.bytes())
    }

    pub(in crate::delivery) fn partition_of(&self, lane: LaneId) -> Option<Partition> {
        self.0.table.get(lane).map(|state| state.name.partition)
    }

    /// A fetch begins. Returns its number and the records in memory, which it leaves out.
    pub(in crate::delivery) fn begin_fetch(&mut self) -> (u64, Vec<RecordId>) {
        self.0.is_rejoining = false;
        (self.0.fetches.begin(), self.0.memory.ids())
    }

    /// The records of the fetch were admitted, or the fetch has failed.
    pub(in crate::delivery) fn end_fetch(&mut self) {
        self.0.fetches.end();
    }

    /// A fetch has brought all that was pending in these partitions.
    pub(in crate::delivery) fn fetched_all_of(&mut self, partitions: PartitionSet) {
        self.0.releases.see(partitions);
    }

    /// Takes over the stops in a scope, read by fetch `seq`.
    pub(in crate::delivery) fn take_stops(&mut self, stops: &[Stop], seq: u64, of: &Scope) {
        if !of.is_empty() {
            lists::take_stops(&mut self.0, stops, seq, of);
        }
    }

    /// The partitions with lanes that are released in steps.
    pub(in crate::delivery) fn releasing(&self) -> PartitionSet {
        self.0.releases.partitions()
    }

    /// Takes over the suspicions of these partitions: what may have crashed their earlier owners.
    pub(in crate::delivery) fn take_suspicions(
        &mut self,
        list: &[Suspicion],
        of: PartitionSet,
        now: Instant,
    ) {
        let partitions = self.0.suspects.take_list(of, list, now);
        if !partitions.is_empty() {
            self.0.wishes.signals.push(Signal::CrashesSuspected { partitions });
        }
    }

    /// Resumes each listed lane whose stopping record is gone, or whose handler this build has.
    pub(in crate::delivery) fn resume_unstopped(&mut self, stops: &[Stop], knows: impl Fn(&str) -> bool) {
        lists::resume_unstopped(&mut self.0, stops, knows);
    }

    /// Some fetched records of these partitions were not admitted.
    pub(in crate::delivery) fn mark_missed(&mut self, partitions: PartitionSet) {
        self.0.wishes.missed = self.0.wishes.missed.union(partitions);
    }

    /// The next run of a ready lane.
    pub(in crate::delivery) fn next_run(&mut self, vacancy: Vacancy, now: Instant) -> Option<Run> {
        self.0.ready.pass_turns_on(&mut self.0.table, |record| self.0.suspects.company(record));
        self.0.ready.next_run(&mut self.0.table, vacancy, now)
    }

    /// When the next waiting lane may run, if only its rate delays it.
    pub(in crate::delivery) fn next_start(&self) -> Option<Instant> {
        self.0.ready.next_start()
    }

    /// Takes over the outcomes of a run.
    pub(in crate::delivery) fn land(&mut self, run: Run) {
        self.0.ready.land(&run);
        for LaneRun { lane, items, over, .. } in run.lanes {
            let mut untried = Items::new();
            let mut lost = false;
            for (item, outcome) in items {
                match outcome {
                    Outcome::Completed => {
                        self.write_outcome(lane, &item.record, item.permit, Change::Complete);
                    }
                    Outcome::Changed(change) => {
                        self.write_outcome(lane, &item.record, item.permit, *change);
                    }
                    Outcome::Written => self.0.written_by_its_handler(lane, &item),
                    Outcome::Untried => untried.push(item),
                    Outcome::Lost => {
                        self.0.requeue(item.id());
                        lost = true;
                    }
                    Outcome::Aborted(error) => {
                        let signal = Signal::StoreFailed { call: error.call, error: error.chain() };
                        self.0.wishes.signals.push(signal);
                        self.0.wishes.pause = true;
                        self.0.requeue(item.id());
                        lost = true;
                    }
                }
            }
            if over {
                self.take_back(lane, untried, lost);
                if let Some(state) = self.0.table.get_mut(lane) {
                    state.running = false;
                    self.0.ready.offer(state, lane);
                }
                self.0.table.remove_if_idle(lane);
            }
        }
    }

    fn write_outcome(&mut self, lane: LaneId, record: &Record, permit: Permit, change: Change) {
        let id = record.delivery.id;
        if !lane_goes_on(&change) {
            let reason = match change {
                Change::Retry { .. } => StopReason::Retrying,
                Change::Unroutable => StopReason::Unroutable,
                _ => StopReason::Blocked,
            };
            self.0.stop(lane, id, reason);
        }
        let passes = matches!(change, Change::Retry { stop: false, .. });
        self.0.write(lane, record, change, permit);
        // The record had stopped its lane for another reason than a failure, or under other settings.
        if passes && self.0.stop_of(lane).is_some_and(|stop| stop.record == id) {
            self.0.write_lane(lane, id, Change::Resume);
        }
    }

    /// Untried records return to the queue, unless their lane is stopped or abandoned.
    fn take_back(&mut self, lane: LaneId, untried: Items, lost: bool) {
        let Some(state) = self.0.table.get_mut(lane) else { return };
        match state.stop {
            Some(stop) => {
                for item in untried {
                    if item.id() == stop.record {
                        self.0.requeue(stop.record);
                        self.0.wishes.due = true;
                    } else {
                        self.0.hold(lane, item, stop.record);
                    }
                }
            }
            None if untried.is_empty() && !lost => {}
            None => {
                let given_up = lost || untried.iter().any(|item| !item.permit.is_current());
                state.queue.insert_many(0, untried);
                if given_up {
                    self.0.abandon(lane);
                    self.0.wishes.fetch = true;
                }
            }
        }
    }

    /// Asks for the next steps of releases, at least `pause` after the last steps. Returns whether a lane is
    /// released in steps.
    pub(in crate::delivery) fn ask_for_steps(&mut self, pause: Duration, now: Instant) -> bool {
        if self.0.releases.is_empty() {
            return false;
        }
        let table = &self.0.table;
        let has_few = |lane: &Lane, most| {
            let state = table.of(lane).and_then(|lane| table.get(lane));
            state.is_none_or(|state| state.queue.len() <= most && state.holds == 0)
        };
        for (lane, record) in self.0.releases.due(pause, now, has_few) {
            let lane = self.0.table.of_or_insert(&lane);
            self.0.write_lane(lane, record, Change::Release);
        }
        true
    }

    /// When to ask for steps again, if the pause delays one.
    pub(in crate::delivery) fn next_step(&self) -> Option<Instant> {
        self.0.releases.next_step()
    }

    /// Takes over the result of a settle.
    pub(in crate::delivery) fn settled(&mut self, batch: &Batch, settled: &Settled) {
        let pairs = batch.settlements.iter().zip(&batch.origins);
        let holds = pairs.filter(|(settlement, _)| matches!(settlement.change, Change::Hold { .. }));
        if settled.held < holds.clone().count() {
            // A lane was released meanwhile. Its records are pending and will be fetched.
            let lanes = holds.filter_map(|(_, origin)| self.0.table.get(origin.lane));
            self.0.wishes.stops.extend(lanes.map(|state| key_of(&state.name)));
            (self.0.wishes.missed, self.0.wishes.fetch) = (PartitionSet::ALL, true);
        }
        let mut of_lanes = 0;
        for (Settlement { id, change, .. }, Origin { lane, pause, .. }) in
            batch.settlements.iter().zip(&batch.origins)
        {
            let (id, lane) = (*id, *lane);
            if change.is_of_lane() {
                of_lanes += 1;
            } else {
                self.0.end(id);
            }
            self.0.write_ends(lane, change, !pause.is_zero());
            self.0.lane_settled(lane, id, change, settled.releasing > 0);
            self.0.table.remove_if_idle(lane);
        }
        // Some records were not in the expected state. They have left memory, so a fetch searches for them.
        if settled.applied + settled.held < batch.len() - of_lanes {
            self.0.wishes.missed = PartitionSet::ALL;
        }
    }

    /// The database refuses a write of this lane for the first time. Until the write is durable, no record of
    /// the lane runs, because a later record would be delivered before an earlier one is settled.
    pub(in crate::delivery) fn refused(&mut self, lane: LaneId) {
        if let Some(state) = self.0.table.get_mut(lane) {
            state.refused += 1;
        }
    }

    /// A refused write is given up, because another instance may own its partition.
    pub(in crate::delivery) fn write_given_up(&mut self, Write { settlement, origin }: Write) {
        self.0.write_ends(origin.lane, &settlement.change, !origin.pause.is_zero());
        self.0.requeue(settlement.id);
        self.0.table.remove_if_idle(origin.lane);
    }

    /// Cuts queues of at least `share` records to half of that. Returns their partitions.
    pub(in crate::delivery) fn cut_queues(&mut self, share: usize) -> PartitionSet {
        self.0.cut_queues(share)
    }

    /// Requeues queued records of the handler with this number until its records take at most `share` places in
    /// memory.
    pub(in crate::delivery) fn cut_handler(&mut self, number: usize, share: usize) {
        self.0.cut_handler(number, share, &[]);
    }

    /// Requeues the queued records of a paused handler, except for these probes.
    pub(in crate::delivery) fn pause_handler(&mut self, number: usize, probes: &[RecordId]) {
        self.0.cut_handler(number, 0, probes);
    }

    /// Limits the runs of the handlers that ramp up, and lets blocked members of groups run only their probes.
    pub(in crate::delivery) fn follow_circuits(&mut self, review: &Review) {
        self.0.ready.follow_circuits(&self.0.table, review);
    }

    /// Lets the lane of an admitted probe run first. Returns the record that the handler will be called with, if any.
    pub(in crate::delivery) fn lead_with(&mut self, probe: &Record, handler: usize) -> Option<RecordId> {
        if !self.0.ready.is_blocked(handler) {
            return Some(probe.delivery.id);
        }
        let lane = self.0.table.of(&self.0.names.of(&probe.lane()))?;
        self.0.ready.lead_with(self.0.table.get(lane)?, lane, handler)
    }

    /// Whether a probe of this handler has yet to be called or to end.
    pub(in crate::delivery) fn is_probing(&self, handler: usize, probe: RecordId) -> bool {
        self.is_in_memory(probe) && self.0.ready.will_call(&self.0.table, handler, probe)
    }

    /// What the lanes wait for at this time on the clock.
    pub(in crate::delivery) fn survey(&self, now: Duration) -> Survey {
        survey::survey(&self.0, now)
    }

    /// Whether a further record of this stored lane would only wait in memory.
    pub(in crate::delivery) fn has_enough(&self, stored: &Lane, survey: &Survey) -> bool {
        survey::has_enough(&self.0, stored, survey)
    }

    pub(in crate::delivery) fn is_in_memory(&self, id: RecordId) -> bool {
        self.0.memory.knows(id)
    }

    /// The places in memory of the records of the handler with this number.
    pub(in crate::delivery) fn of_handler(&self, number: usize) -> usize {
        self.0.memory.of_handler(number)
    }

    /// Abandons the queues, stops and suspicions of partitions that are not open.
    pub(in crate::delivery) fn close(&mut self, is_open: impl Fn(Partition) -> bool) {
        self.0.suspects.end_where(|partition| !is_open(partition));
        self.0.releases.end_where(|lane| !is_open(lane.partition));
        let closed = self.0.table.iter().filter(|(_, state)| !is_open(state.name.partition));
        let closed: Vec<LaneId> = closed.map(|(lane, _)| lane).collect();
        for lane in closed {
            self.0.end_stop(lane);
            self.0.abandon(lane);
        }
        self.0.table.parked.close(is_open);
    }

    /// Partitions that were owned for `after` without a crash. They are no longer suspected.
    pub(in crate::delivery) fn calm(&mut self, after: Duration, now: Instant) -> PartitionSet {
        let calm = self.0.suspects.calm(after, now);
        if !calm.is_empty() {
            self.0.review_tracking();
        }
        calm
    }

    /// The keys whose stops are to be read again at a poll.
    pub(in crate::delivery) fn next_review(&mut self) -> Keys {
        lists::next_review(&mut self.0)
    }

    /// The stops that are not at work. Another process may have changed any of them.
    pub(in crate::delivery) fn parked(&mut self) -> &mut Parked {
        &mut self.0.table.parked
    }
}

#[cfg(test)]
mod order;
#[cfg(test)]
mod tests;
