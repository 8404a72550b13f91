//! The book of the lanes: all state of the lanes station, and the steps that change it.

use std::{sync::Arc, time::Duration};

use super::{
    fetches::Fetches, lane::LaneState, memory::Memory, names::Names, ready::Ready, releases::Releases,
    stop::StopState, suspects::Suspects, table::LaneTable, wishes::Wishes,
};
use crate::{
    delivery::{
        shares::Shares,
        signals::malformed,
        work::{Item, Items, LaneId, NO_HANDLER, Origin, Write},
    },
    handler::Groups,
    model::record::{Change, OnFailure, Record, RecordId, Settlement, StopReason},
    partition::{Partition, PartitionSet},
    rules::crashes::Care,
    state::ownership::Permit,
    telemetry::Signal,
};

/// The state of the lanes station.
pub(super) struct Book {
    /// The lanes in memory. Added by `admit` and the lists of stops, removed once idle.
    pub(super) table: LaneTable,
    /// Which stored lanes share a lane in memory. Written from the lists of stops.
    pub(super) names: Names,
    /// The lanes that may run. Offered whenever a lane may have become ready, popped by `next_run`.
    pub(super) ready: Ready,
    /// The records in memory. Added by `admit`, removed when their outcome is durable or they are requeued.
    pub(super) memory: Memory,
    /// The lanes whose rows in the fetch under way are stale. Begun and ended by the dispatcher with each
    /// fetch.
    pub(super) fetches: Fetches,
    /// Lanes whose held records return in steps. Written from the lists of stops, until a list lacks the
    /// lane.
    pub(super) releases: Releases,
    /// Records and partitions that may have crashed earlier owners. Written from the lists of suspicions.
    pub(super) suspects: Suspects,
    /// What the lanes want of other stations. Taken by the dispatcher after each event.
    pub(super) wishes: Wishes,
    /// Whether a record was missed because its detached lane has yet to drain. Set by `admit`, cleared by `begin_fetch`.
    pub(super) is_rejoining: bool,
}

impl Book {
    pub(super) fn new(max_crashes: u32, shares: Shares, groups: Groups) -> Self {
        Self {
            names: Names::new(groups),
            table: LaneTable::default(),
            memory: Memory::new(shares.limits()),
            ready: Ready::new(shares),
            fetches: Fetches::default(),
            releases: Releases::default(),
            suspects: Suspects::new(max_crashes),
            wishes: Wishes::default(),
            is_rejoining: false,
        }
    }

    /// Stops the lane at this record: the queued records are held behind it.
    pub(super) fn stop(&mut self, lane: LaneId, record: RecordId, reason: StopReason) {
        let Some(state) = self.table.get_mut(lane) else { return };
        state.stop = Some(StopState::by_this_instance(record, reason));
        let queued = std::mem::take(&mut state.queue);
        if !self.releases.is_empty()
            && let Some(release) = self.releases.end(&state.name)
        {
            self.write_lane(lane, release.record, Change::StopRelease { by: record });
        }
        for item in queued {
            self.hold(lane, item, record);
        }
    }

    pub(super) fn hold(&mut self, lane: LaneId, item: Item, behind: RecordId) {
        self.write(lane, &item.record, Change::Hold { behind }, item.permit);
    }

    pub(super) fn write(&mut self, lane: LaneId, record: &Record, change: Change, permit: Permit) {
        let (id, event) = (record.delivery.id, Some(record.delivery.event_id));
        self.push_write(lane, Settlement { id, event, failures: record.failures(), change }, Some(permit));
    }

    /// Writes a change of the lane alone, which is named by the record that stopped it.
    pub(super) fn write_lane(&mut self, lane: LaneId, id: RecordId, change: Change) {
        self.push_write(lane, Settlement { id, event: None, failures: 0, change }, None);
    }

    fn push_write(&mut self, lane: LaneId, settlement: Settlement, permit: Option<Permit>) {
        if let Some(state) = self.table.get_mut(lane) {
            state.writes += 1;
            state.holds += u32::from(matches!(settlement.change, Change::Hold { .. }));
        }
        let origin = Origin { lane, permit, pause: Duration::ZERO };
        self.wishes.writes.push(Write { settlement, origin });
    }

    /// A write of the lane is durable or given up. `was_refused`: the database had refused it before.
    pub(super) fn write_ends(&mut self, lane: LaneId, change: &Change, was_refused: bool) {
        let Some(state) = self.table.get_mut(lane) else { return };
        state.writes = state.writes.saturating_sub(1);
        state.holds = state.holds.saturating_sub(u32::from(matches!(change, Change::Hold { .. })));
        state.refused = state.refused.saturating_sub(u32::from(was_refused));
        if was_refused || state.writes == 0 {
            self.ready.offer(state, lane);
        }
    }

    pub(super) fn stop_of(&self, lane: LaneId) -> Option<StopState> {
        self.table.get(lane).and_then(|state| state.stop)
    }

    pub(super) fn stop_is_durable(&mut self, lane: LaneId, record: RecordId) {
        let seq = self.fetches.seq();
        let stop = self.table.get_mut(lane).and_then(|state| state.stop.as_mut());
        if let Some(stop) = stop.filter(|stop| stop.record == record) {
            stop.durable_since = Some(seq);
        }
    }

    /// The record no longer stops its lane. Unless another record stops the lane, the lane goes on from its
    /// head in the database.
    pub(super) fn resume(&mut self, lane: LaneId, record: RecordId) {
        if self.stop_of(lane).is_some_and(|stop| stop.record == record) {
            self.end_stop(lane);
            self.wishes.fetch = true;
        }
    }

    pub(super) fn end_stop(&mut self, lane: LaneId) {
        match self.table.get_mut(lane) {
            Some(state) => {
                self.wishes.missed.insert(state.name.partition);
                self.fetches.mark_stale(&state.name);
                state.stop = None;
                if self.names.is_detached(&state.name) {
                    self.wishes.read_stops_of(&state.name);
                }
            }
            None => self.wishes.missed = PartitionSet::ALL,
        }
        self.table.remove_if_idle(lane);
    }

    /// The outcome of the record is durable.
    pub(super) fn end(&mut self, id: RecordId) {
        if self.suspects.end(id) {
            self.wishes.tracks_ended.push(id);
        }
        if self.remove(id).is_some_and(|partition| self.suspects.settled(partition)) {
            self.review_tracking();
        }
    }

    /// Stops tracking the queued records of partitions that are no longer tracked.
    pub(super) fn review_tracking(&mut self) {
        for state in self.table.states_mut() {
            let care = self.suspects.care(state.name.partition, None);
            state
                .queue
                .iter_mut()
                .filter(|item| item.care == Care::Tracked)
                .for_each(|item| item.care = care);
        }
    }

    pub(super) fn remove(&mut self, id: RecordId) -> Option<Partition> {
        self.wishes.fetch |= self.is_rejoining;
        self.ready.remove(id);
        self.memory.remove(id)
    }

    /// Removes the record from memory. The next fetch may bring it again.
    pub(super) fn requeue(&mut self, id: RecordId) {
        match self.remove(id) {
            Some(partition) => self.wishes.missed.insert(partition),
            None => self.wishes.missed = PartitionSet::ALL,
        }
    }

    /// The transaction of the handler has completed the record.
    pub(super) fn written_by_its_handler(&mut self, lane: LaneId, item: &Item) {
        let id = item.id();
        self.suspects.end(id);
        self.end(id);
        if item.stops_lane {
            self.resume(lane, id);
            self.wishes.read_stops_of(&item.record.lane());
        }
    }

    /// Requeues the queued records of a lane; they are still in the database.
    pub(super) fn abandon(&mut self, lane: LaneId) {
        let Some(state) = self.table.get_mut(lane) else { return };
        self.fetches.mark_stale(&state.name);
        let queued = std::mem::take(&mut state.queue);
        queued.iter().for_each(|item| self.requeue(item.id()));
        self.table.remove_if_idle(lane);
    }

    /// Cuts queues of at least `share` records to half of that. Returns their partitions.
    pub(super) fn cut_queues(&mut self, share: usize) -> PartitionSet {
        let long = self.table.iter().filter(|(_, state)| state.queue.len() >= share);
        let long: Vec<LaneId> = long.map(|(lane, _)| lane).collect();
        let mut cut = PartitionSet::EMPTY;
        for lane in long {
            let Some(state) = self.table.get_mut(lane) else { continue };
            self.fetches.mark_stale(&state.name);
            cut.insert(state.name.partition);
            let rest: Items = state.queue.drain(share / 2..).collect();
            rest.iter().for_each(|item| self.requeue(item.id()));
        }
        cut
    }

    /// Requeues queued records of a handler until its records take at most `share` places in memory. The lanes
    /// with the oldest heads keep their queues, and so do those that begin with one of the `probes`.
    pub(super) fn cut_handler(&mut self, number: usize, share: usize, probes: &[RecordId]) {
        let is_of =
            |state: &LaneState| state.entry.as_ref().is_some_and(|entry| entry.group_number == number);
        let lanes = self.table.iter().filter(|(_, state)| is_of(state));
        let mut lanes: Vec<_> = lanes.filter_map(|(lane, state)| Some((state.head()?, lane))).collect();
        lanes.retain(|(head, _)| !probes.contains(head));
        lanes.sort_unstable_by_key(|(head, _)| *head);
        while self.memory.of_handler(number) > share
            && let Some((_, lane)) = lanes.pop()
        {
            self.abandon(lane);
        }
    }

    /// Applies a durable change to its lane.
    pub(super) fn lane_settled(&mut self, lane: LaneId, id: RecordId, change: &Change, releasing: bool) {
        match change {
            Change::Complete | Change::StopRelease { .. } => {}
            Change::Resume | Change::CompleteAndResume | Change::Fail { lane: OnFailure::Continue, .. } => {
                // Two lists of stops may have asked for the same resume. When the second is durable, the lane
                // may go on already, or the record may have stopped it again, with a write that is not
                // durable yet.
                let came_later = |stop: StopState| stop.durable_since.is_none();
                if let Some(state) = self.table.get(lane).filter(|_| releasing) {
                    self.wishes.read_stops_of(&state.name);
                }
                if !(matches!(change, Change::Resume) && self.stop_of(lane).is_some_and(came_later)) {
                    self.resume(lane, id);
                }
            }
            Change::Release => {
                if let Some(state) = self.table.get(lane) {
                    self.releases.step_ends(&state.name);
                    self.fetches.mark_stale(&state.name);
                    self.wishes.read_stops_of(&state.name);
                }
            }
            Change::Retry { delay, stop, .. } => {
                if *stop {
                    self.stop_is_durable(lane, id);
                }
                self.wishes.due_in.push(*delay);
            }
            Change::Fail { lane: OnFailure::Block, .. } | Change::Unroutable => {
                self.stop_is_durable(lane, id);
            }
            Change::Hold { .. } => {
                let Some(state) = self.table.get(lane) else { return };
                self.fetches.mark_stale(&state.name);
                // A handler's own transaction, which is no settle, has let the lane go on meanwhile. The held
                // record is pending again, and fetches since then have left it out and may have gone past it.
                if state.stop.is_none() {
                    self.wishes.missed.insert(state.name.partition);
                    self.wishes.fetch = true;
                }
            }
        }
    }

    /// Queues a record that no handler can be given, because it is malformed or this build lacks its handler. It stops
    /// its lane only when the records before it are delivered.
    pub(super) fn queue_unroutable(&mut self, lane: LaneId, record: Arc<Record>, permit: Permit) {
        let Some(state) = self.table.get_mut(lane) else { return };
        state.insert(Item {
            record,
            handler: NO_HANDLER,
            permit,
            stops_lane: false,
            care: Care::Usual,
            expires: None,
            fetched_at: Duration::ZERO,
        });
        self.ready.offer(state, lane);
        self.stop_unroutable_lanes();
    }

    /// Stops the lanes that have reached an unroutable record.
    pub(super) fn stop_unroutable_lanes(&mut self) {
        while let Some(lane) = self.ready.unroutable.pop() {
            let Some(state) = self.table.get_mut(lane) else { continue };
            if !state.running && state.other_handler() == Some(NO_HANDLER) {
                let Item { record, permit, .. } = state.queue.remove(0);
                self.stop_as_unroutable(lane, &record, permit);
            }
        }
    }

    fn stop_as_unroutable(&mut self, lane: LaneId, record: &Record, permit: Permit) {
        let id = record.delivery.id;
        if let Some(defect) = record.delivery.defect {
            let (signal, error) = malformed(record, defect, OnFailure::Block);
            self.wishes.signals.push(signal);
            self.stop(lane, id, StopReason::Blocked);
            return self.write(
                lane,
                record,
                Change::Fail { error, lane: OnFailure::Block, counted: false },
                permit,
            );
        }
        let record_type = record.delivery.record_type.to_string();
        self.wishes.signals.push(Signal::Unroutable { record: id, lane: record.lane(), record_type });
        self.stop(lane, id, StopReason::Unroutable);
        self.write(lane, record, Change::Unroutable, permit);
    }
}
