//! From the end of a run until its outcomes are durable: the writes, and the stops that they begin and end.

use super::{Lanes, stop::StopState};
use crate::{
    delivery::{
        outcome::{LaneRun, Outcome, Run},
        scope::key_of,
        work::{Batch, Item, Items, LaneId, NO_HANDLER, Origin, Write},
    },
    model::record::{Change, OnFailure, Record, RecordId, Settlement, StopReason},
    partition::PartitionSet,
    rules::lifecycle::lane_goes_on,
    state::ownership::Permit,
    store::Settled,
};

impl Lanes {
    /// Takes over the outcomes of a run.
    pub(crate) fn complete_run(&mut self, run: Run) {
        self.ready.complete_run(&self.table, &run);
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
                    Outcome::Written => self.written_by_its_handler(lane, &item),
                    Outcome::Untried => untried.push(item),
                    Outcome::Lost | Outcome::Stale => {
                        self.requeue(item.id());
                        lost = true;
                    }
                    Outcome::Aborted(error) => {
                        let signal = error.signal();
                        self.effects.signals.push(signal);
                        self.effects.pause = true;
                        self.requeue(item.id());
                        lost = true;
                    }
                }
            }
            // A lost record may be a delayed one, which only a read of the due records returns.
            self.effects.due |= lost;
            if over {
                self.take_back(lane, untried, lost);
                if let Some(state) = self.table.get_mut(lane) {
                    state.running = false;
                    self.ready.offer(state, lane);
                }
                self.table.remove_if_idle(lane);
            }
        }
    }

    pub(super) fn write_outcome(&mut self, lane: LaneId, record: &Record, permit: Permit, change: Change) {
        let id = record.delivery.id;
        if !lane_goes_on(&change) {
            let reason = match change {
                Change::Delay { .. } => StopReason::Retrying,
                Change::Unroutable => StopReason::Unroutable,
                _ => StopReason::Blocked,
            };
            self.stop(lane, id, reason, &permit);
        }
        let passes = matches!(change, Change::Delay { stop: false, .. });
        self.write(lane, record, change, permit);
        // The record had stopped its lane for another reason than a failure, or under other settings.
        if passes && self.stop_of(lane).is_some_and(|stop| stop.record == id) {
            self.write_lane(lane, id, Change::Resume);
        }
    }

    /// The transaction of the handler has completed the record.
    fn written_by_its_handler(&mut self, lane: LaneId, item: &Item) {
        let id = item.id();
        self.suspects.end(id);
        self.end(id);
        if item.stops_lane {
            self.resume(lane, id);
            self.effects.read_stops_of(&item.record.lane());
        }
    }

    /// Untried records return to the queue, unless their lane is stopped or abandoned.
    fn take_back(&mut self, lane: LaneId, untried: Items, lost: bool) {
        let Some(state) = self.table.get_mut(lane) else { return };
        match state.stop {
            Some(stop) => {
                for item in untried {
                    if item.id() == stop.record {
                        if item.permit.is_discarded() {
                            self.effects.read_stops_of(&item.record.lane());
                        }
                        self.requeue(stop.record);
                        self.effects.due = true;
                    } else {
                        self.hold(lane, item, stop.record);
                    }
                }
            }
            None if untried.is_empty() && !lost => {}
            None => {
                let given_up = lost
                    || state.is_unwritable
                    || untried.iter().any(|item| !item.permit.is_current() || item.permit.is_discarded());
                state.queue.splice(..0, untried);
                if given_up {
                    self.abandon(lane);
                    self.effects.fetch = true;
                }
            }
        }
    }

    /// Stops the lane at this record: the queued records are held behind it.
    pub(super) fn stop(&mut self, lane: LaneId, record: RecordId, reason: StopReason, permit: &Permit) {
        let Some(state) = self.table.get_mut(lane) else { return };
        state.stop = Some(StopState::by_this_instance(record, reason));
        let queued = std::mem::take(&mut state.queue);
        let release = if self.releases.is_empty() { None } else { self.releases.end(&state.name) };
        if let Some(release) = release.map(|release| release.record).or(state.closed_release.take()) {
            // Without a permit of its own, this write would be given up during a handover.
            let change = Change::StopRelease { by: record };
            self.push_write(
                lane,
                Settlement { id: release, event: None, failures: 0, change },
                Some(permit.another()),
            );
        }
        for item in queued {
            if item.handler != NO_HANDLER || !self.requeue_if_absent(lane, &item.record) {
                self.hold(lane, item, record);
            }
        }
    }

    fn hold(&mut self, lane: LaneId, item: Item, behind: RecordId) {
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
        let write = Write { settlement, origin: Origin { lane, permit, is_locked: false } };
        if let Some(state) = self.table.get_mut(lane) {
            state.writes += 1;
            state.recalls += u32::from(write.settlement.change == Change::Recall);
            state.holds += u32::from(matches!(write.settlement.change, Change::Hold { .. }));
            if state.is_unwritable {
                self.set_aside(&write);
            }
        }
        self.effects.writes.push(write);
    }

    /// Takes over the result of a settle.
    pub(crate) fn settled(&mut self, batch: &Batch, settled: &Settled) {
        let pairs = batch.settlements.iter().zip(&batch.origins);
        let holds = pairs.filter(|(settlement, _)| matches!(settlement.change, Change::Hold { .. }));
        if settled.held < holds.clone().count() {
            // A lane was released meanwhile. Its records are pending and will be fetched.
            let lanes = holds.filter_map(|(_, origin)| self.table.get(origin.lane));
            self.effects.stops.extend(lanes.map(|state| key_of(&state.name)));
            (self.effects.missed, self.effects.fetch) = (PartitionSet::ALL, true);
        }
        let mut of_lanes = 0;
        for (Settlement { id, change, .. }, Origin { lane, .. }) in
            batch.settlements.iter().zip(&batch.origins)
        {
            let (id, lane) = (*id, *lane);
            if change.is_of_lane() {
                of_lanes += 1;
            } else {
                self.end(id);
            }
            self.write_ends(lane, change);
            self.lane_settled(lane, id, change, settled.releasing > 0);
            self.table.remove_if_idle(lane);
        }
        // Some records were not in the expected state. They have left memory, so a fetch searches for them.
        if settled.applied + settled.held < batch.len() - of_lanes {
            self.effects.missed = PartitionSet::ALL;
        }
    }

    /// Applies a durable change to its lane.
    fn lane_settled(&mut self, lane: LaneId, id: RecordId, change: &Change, releasing: bool) {
        match change {
            Change::Complete
            | Change::CompleteUndelivered { resume: false, .. }
            | Change::StopRelease { .. } => {}
            Change::Resume
            | Change::CompleteAndResume
            | Change::CompleteAndRelease
            | Change::CompleteUndelivered { resume: true, .. }
            | Change::Fail { lane: OnFailure::Continue, .. } => {
                // Two lists of stops may have asked for the same resume. When the second is durable, the lane
                // may go on already, or the record may have stopped it again, with a write that is not
                // durable yet.
                let came_later = |stop: StopState| stop.durable_since.is_none();
                if let Some(state) = self.table.get(lane).filter(|_| releasing) {
                    if matches!(change, Change::CompleteAndRelease) {
                        self.releases.begins_small(state.name.clone());
                    }
                    self.effects.read_stops_of(&state.name);
                }
                if !(matches!(change, Change::Resume) && self.stop_of(lane).is_some_and(came_later)) {
                    self.resume(lane, id);
                }
            }
            Change::Split { .. } => {
                // The whole stop may have begun a release in steps first, so only a list shows what is left of it.
                if let Some(state) = self.table.get(lane) {
                    self.effects.read_stops_of(&state.name);
                    self.fetches.mark_stale(&state.name);
                }
                self.resume(lane, id);
            }
            Change::Release { .. } => {
                if let Some(state) = self.table.get(lane) {
                    self.releases.step_ends(&state.name);
                    self.fetches.mark_stale(&state.name);
                    self.effects.read_stops_of(&state.name);
                }
            }
            Change::Delay { delay, stop } => {
                if *stop {
                    self.stop_is_durable(lane, id);
                }
                self.effects.due_in.push(delay.duration);
            }
            Change::Fail { lane: OnFailure::Block, .. } | Change::Unroutable => {
                self.stop_is_durable(lane, id);
            }
            Change::Hold { .. } | Change::Recall => {
                let Some(state) = self.table.get(lane) else { return };
                self.fetches.mark_stale(&state.name);
                // A handler's own transaction, which is no settle, has let the lane go on meanwhile. The held
                // record is pending again, and fetches since then have left it out and may have gone past it.
                if state.stop.is_none() || *change == Change::Recall {
                    self.effects.missed.insert(state.name.partition);
                    self.effects.fetch = true;
                }
            }
        }
    }

    /// A write is given up, because another instance may own its partition.
    pub(crate) fn write_given_up(&mut self, Write { settlement, origin }: Write) {
        self.write_ends(origin.lane, &settlement.change);
        self.requeue(settlement.id);
        self.table.remove_if_idle(origin.lane);
    }

    /// A write of the lane is durable or given up.
    fn write_ends(&mut self, lane: LaneId, change: &Change) {
        let Some(state) = self.table.get_mut(lane) else { return };
        state.writes = state.writes.saturating_sub(1);
        state.recalls = state.recalls.saturating_sub(u32::from(*change == Change::Recall));
        state.holds = state.holds.saturating_sub(u32::from(matches!(change, Change::Hold { .. })));
        if state.writes == 0 {
            self.ready.offer(state, lane);
        }
    }

    pub(super) fn stop_of(&self, lane: LaneId) -> Option<StopState> {
        self.table.get(lane).and_then(|state| state.stop)
    }

    fn stop_is_durable(&mut self, lane: LaneId, record: RecordId) {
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
            self.effects.fetch = true;
        }
    }

    pub(super) fn end_stop(&mut self, lane: LaneId) {
        match self.table.get_mut(lane) {
            Some(state) => {
                self.effects.missed.insert(state.name.partition);
                self.fetches.mark_stale(&state.name);
                state.stop = None;
                if self.names.is_detached(&state.name) {
                    self.effects.read_stops_of(&state.name);
                }
            }
            None => self.effects.missed = PartitionSet::ALL,
        }
        self.table.remove_if_idle(lane);
    }

    /// The outcome of the record is durable.
    fn end(&mut self, id: RecordId) {
        if self.suspects.end(id) {
            self.effects.tracks_ended.push(id);
        }
        if self.remove(id).is_some_and(|partition| self.suspects.settled(partition)) {
            self.review_tracking();
        }
    }
}
