//! Stopped lanes and the return of their held records.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::{
    outbox::{Outbox, StoppedRow},
    rows::Row,
};
use crate::{
    model::{
        name::Name,
        record::{Addressee, Lane, RecordId, Stop, StopReason},
    },
    partition::Partition,
    store::RETURNED_AT_ONCE,
};

impl Outbox {
    /// The stops of a partition from this key on.
    pub(super) fn stops_from(&self, partition: Partition, key: &Name) -> impl Iterator<Item = Stop> {
        let first = Lane { partition, key: key.clone(), handler: Name::default() };
        let stopped = self.stopped_by.range(first..).take_while(move |(lane, _)| lane.partition == partition);
        stopped.filter_map(|(lane, record)| {
            let StoppedRow { reason, released_to, .. } = *self.lanes.get(record)?;
            let addressee = self.records.get(*record).map(|row| Addressee {
                handler: row.new.handler.clone(),
                record_type: row.new.record_type.clone(),
            });
            Some(Stop { lane: lane.clone(), reason, record: *record, addressee, released_to })
        })
    }

    /// Stops the lane of this record, or changes the reason of the stop. If another record has stopped the
    /// lane, nothing changes.
    pub(super) fn stop_lane(&mut self, id: RecordId, (reason, account): (StopReason, i64), now: Instant) {
        if let Some(stopped) = self.lanes.get_mut(&id) {
            (stopped.reason, stopped.released_to) = (reason, account);
            return self.share_stop(id, id);
        }
        let Some(lane) = self.records.get(id).map(Row::lane) else { return };
        if !self.stopped_by.contains_key(&lane) {
            self.stopped_by.insert(lane.clone(), id);
            self.lanes.insert(
                id,
                StoppedRow {
                    lanes: [lane.clone()].into(),
                    lane,
                    reason,
                    held: 0,
                    since: now,
                    released_to: account,
                },
            );
        }
    }

    /// Removes the stop of this record: the held records return, at once or, if they are many, in steps.
    /// Returns whether they return in steps.
    pub(super) fn resume_lane(&mut self, id: RecordId) -> bool {
        self.resume_lane_above(id, RETURNED_AT_ONCE)
    }

    /// The same, if more than `at_once` are many.
    pub(super) fn resume_lane_above(&mut self, id: RecordId, at_once: u64) -> bool {
        let Some(stopped) = self.lanes.get_mut(&id) else { return false };
        if stopped.reason == StopReason::Releasing {
            return true;
        }
        if stopped.held > at_once {
            (stopped.reason, stopped.released_to) = (StopReason::Releasing, 0);
            return true;
        }
        self.remove_stop(id);
        false
    }

    /// Takes the lanes of these handlers out of a record's stop, and resumes them. Returns whether that takes steps.
    pub(super) fn split_stop(&mut self, id: RecordId, handlers: &[Name]) -> bool {
        let Some(stop) = self.lanes.get_mut(&id).filter(|stop| stop.reason != StopReason::Releasing) else {
            return false;
        };
        let lanes = BTreeSet::from_iter(stop.lanes.extract_if(.., |lane| handlers.contains(&lane.handler)));
        let Some(lane) = lanes.first().cloned() else { return false };
        let held = lanes.iter().map(|lane| self.records.held_after(lane, 0).len() as u64).sum();
        stop.held = stop.held.saturating_sub(held);
        let own = StoppedRow { lane, lanes, reason: stop.reason, held, since: stop.since, released_to: 0 };
        match stop.lanes.first() {
            Some(first) if !stop.lanes.contains(&stop.lane) => stop.lane = first.clone(),
            Some(_) => {}
            None => drop(self.lanes.remove(&id)),
        }
        self.stopped_by.extend(own.lanes.iter().map(|lane| (lane.clone(), -id)));
        self.lanes.insert(-id, own);
        self.resume_lane(-id)
    }

    /// Returns the next held records of a releasing lane. With the last of them the row of the lane is
    /// deleted.
    pub(super) fn release_step(&mut self, id: RecordId, records: usize) {
        let releasing = |row: &&mut StoppedRow| row.reason == StopReason::Releasing;
        let Some(row) = self.lanes.get_mut(&id).filter(releasing) else { return };
        let mut held: Vec<_> =
            row.lanes.iter().flat_map(|lane| self.records.held_after(lane, row.released_to)).collect();
        held.sort_unstable();
        if held.len() < records {
            return self.remove_stop(id);
        }
        let last = held[records - 1];
        let counted = held[..records].iter().filter(|held| **held != id).count();
        (row.released_to, row.held) = (last, row.held.saturating_sub(counted as u64));
        row.lanes.iter().for_each(|lane| self.records.return_held(lane, last));
    }

    fn remove_stop(&mut self, id: RecordId) {
        for lane in self.lanes.remove(&id).into_iter().flat_map(|stopped| stopped.lanes) {
            self.stopped_by.remove(&lane);
            self.records.return_held(&lane, RecordId::MAX);
        }
    }

    /// Stops a releasing lane by another of its records.
    pub(super) fn stop_release(&mut self, id: RecordId, by: RecordId) {
        if self.lanes.get(&id).is_some_and(|row| row.reason == StopReason::Releasing)
            && let Some(row) = self.lanes.remove(&id)
        {
            self.stopped_by.extend(row.lanes.iter().map(|lane| (lane.clone(), by)));
            self.lanes.insert(by, StoppedRow { reason: StopReason::Retrying, released_to: 0, ..row });
        }
    }

    /// Makes the lane of a record share the stop of `behind`, if it has the same key and no stop yet.
    pub(super) fn share_stop(&mut self, id: RecordId, behind: RecordId) {
        let (Some(lane), Some(stop)) = (self.records.get(id).map(Row::lane), self.lanes.get_mut(&behind))
        else {
            return;
        };
        if lane.key == stop.lane.key && *self.stopped_by.entry(lane.clone()).or_insert(behind) == behind {
            if id == behind {
                stop.lane = lane.clone();
            }
            stop.lanes.insert(lane);
        }
    }
}
