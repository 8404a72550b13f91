//! Lists of stops from the database, and what they change in memory.

use std::collections::{HashMap, HashSet};

use super::{Lanes, stop::StopState};
use crate::{
    delivery::scope::{Keys, Scope, key_of},
    model::record::{Addressee, Change, Lane, Record, RecordId, Stop},
    partition::PartitionSet,
};

impl Lanes {
    /// Takes over the stops in a scope, read by fetch `seq`. Returns those that are new here, and wait for an account.
    pub(crate) fn take_stops(&mut self, stops: &[Stop], seq: u64, of: &Scope) -> Vec<Stop> {
        if of.is_empty() {
            return Vec::new();
        }
        let in_use = |lane: &Lane| {
            self.table.of(lane).is_some()
                || self.table.parked.get(lane).is_some()
                || self.fetches.is_stale(lane)
        };
        let (stored, stops) = (stops, &self.names.take_list(stops, of, in_use, &self.absences));
        let released = self.end_unlisted(stops, seq, of);
        let is_new = |stop: &&Stop| stop.account().is_some() && self.table.stop_of(&stop.lane).is_none();
        let throttled = stops.iter().filter(is_new).cloned().collect();
        for Stop { lane: name, reason, record, .. } in stops.iter().filter(|stop| stop.stands_still()) {
            let (durable_since, own) = (Some(seq.saturating_sub(1)), false);
            let stop = StopState { record: *record, reason: *reason, durable_since, own, is_foreign: false };
            match self.table.of(name) {
                _ if self.table.stop_of(name).is_some() => {}
                None => self.table.parked.park(name.clone(), stop),
                Some(lane) => {
                    let Some(state) = self.table.get_mut(lane) else { continue };
                    state.stop = Some(stop);
                    // Another lane of a former group has stopped the release that they share.
                    if !state.queue.is_empty() {
                        self.abandon(lane);
                    }
                }
            }
        }
        self.split_foreign(stored);
        let returned = self.releases.take_list(stops, of, |lane| self.table.stop_of(lane).is_some());
        // A fetch may have left out records of these lanes that are pending again.
        self.effects.released = self.effects.released.union(released).union(returned);
        self.effects.fetch |= !released.union(returned).is_empty();
        throttled
    }

    /// Ends the stops in memory that a list refutes. Returns their partitions.
    fn end_unlisted(&mut self, stops: &[Stop], seq: u64, of: &Scope) -> PartitionSet {
        let standing = stops.iter().filter(|stop| stop.stands_still());
        let listed: HashMap<&Lane, RecordId> = standing.map(|stop| (&stop.lane, stop.record)).collect();
        let records: HashSet<RecordId> = listed.values().copied().collect();
        let at_work = self.table.iter().filter(|(_, state)| state.stop.is_some() && of.covers(&state.name));
        let mut known = self.table.parked.within(of);
        known.extend(at_work.map(|(_, state)| state.name.clone()));
        let mut released = PartitionSet::EMPTY;
        for name in &known {
            let Some(stop) = self.table.stop_of(name).filter(|stop| stop.is_refuted_by(seq)) else {
                continue;
            };
            match listed.get(name) {
                Some(record) if *record == stop.record || (stop.own && !stop.is_foreign) => {}
                // The record still stops another lane, so the database would accept a hold that is in flight.
                None if records.contains(&stop.record) && self.is_changing(name) => self.mark_foreign(name),
                _ => {
                    released.insert(name.partition);
                    let lane = self.table.of_or_insert(name);
                    self.end_stop(lane);
                }
            }
        }
        released
    }

    /// Resumes each listed lane whose stopping record is gone, is of an absent type, or is one that this build `takes`.
    pub(crate) fn resume_unstopped(&mut self, stops: &[Stop], takes: impl Fn(&Addressee) -> bool) {
        for listed @ Stop { lane: stored, record, addressee, .. } in stops {
            let name = self.names.of(stored);
            let Some(stop) = self.table.stop_of(&name).filter(|stop| stop.record == *record) else {
                continue;
            };
            let has_ended = addressee.as_ref().is_none_or(|by| {
                (stop.may_be_adopted() && takes(by)) || self.is_of_absent_type(&by.handler, &by.record_type)
            });
            if has_ended && !self.names.is_foreign(listed) {
                let lane = self.table.of_or_insert(&name);
                // Each list would add another write to those that wait.
                if self.table.get(lane).is_some_and(|state| !state.is_unwritable) {
                    self.write_lane(lane, *record, Change::Resume);
                }
            }
        }
    }

    /// The keys whose stops are read again next, because an operator may have ended them: those at work, and a page of the
    /// parked ones. This finds what was changed by hand or by an older version.
    pub(crate) fn next_review(&mut self) -> Keys {
        let mut keys = self.table.parked.next_page();
        let waiting =
            self.table.iter().filter(|(_, state)| state.stop.is_some_and(|stop| stop.waits_for_others()));
        keys.extend(waiting.map(|(_, state)| key_of(&state.name)));
        keys
    }

    /// Leaves a record, and the later ones of its key and group, to a fetch that reads the key's stops again.
    pub(super) fn read_stops_first(&mut self, record: &Record) {
        let lane = self.names.shared(&record.lane());
        self.fetches.mark_stale(&lane);
        self.effects.read_stops_of(&lane);
        self.effects.missed.insert(lane.partition);
        self.effects.due = true;
    }

    /// If the lane of a fetched record is detached and no longer stopped, lets it rejoin its group. Returns false if the
    /// lane has to drain first: the record and the later ones of its key are then fetched again.
    pub(super) fn rejoin(&mut self, record: &Record) -> bool {
        let Some(own) = self.names.detached_lane(record) else { return true };
        if self.table.stop_of(&own).is_some() || self.releases.of(&own).is_some() {
            return true;
        }
        let is_at_work = self.table.of(&own).is_some();
        if !is_at_work && !self.fetches.is_stale(&own) {
            self.names.rejoin(&own);
            return true;
        }
        self.fetches.mark_stale(&self.names.shared(&own));
        self.is_rejoining = true;
        self.effects.fetch |= !is_at_work;
        false
    }
}
