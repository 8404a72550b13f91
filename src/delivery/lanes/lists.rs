//! Lists of stops from the database, and what they change in memory.

use std::collections::HashSet;

use super::{book::Book, stop::StopState};
use crate::{
    delivery::scope::{Keys, Scope, key_of},
    model::record::{Change, Lane, Record, Stop},
    partition::PartitionSet,
};

/// Takes over the stops in a scope, read by fetch `seq`.
pub(super) fn take_stops(book: &mut Book, stops: &[Stop], seq: u64, of: &Scope) {
    let in_use = |lane: &Lane| {
        book.table.of(lane).is_some() || book.table.parked.get(lane).is_some() || book.fetches.is_stale(lane)
    };
    let stops = &book.names.take_list(stops, of, in_use);
    let listed: HashSet<&Lane> =
        stops.iter().filter(|stop| stop.stands_still()).map(|stop| &stop.lane).collect();
    let at_work = book.table.iter().filter(|(_, state)| state.stop.is_some() && of.covers(&state.name));
    let mut known = book.table.parked.within(of);
    known.extend(at_work.map(|(_, state)| state.name.clone()));
    let mut released = PartitionSet::EMPTY;
    for name in known.iter().filter(|name| !listed.contains(name)) {
        if book.table.stop_of(name).is_some_and(|stop| stop.is_refuted_by(seq)) {
            released.insert(name.partition);
            let lane = book.table.of_or_insert(name);
            book.end_stop(lane);
        }
    }
    for Stop { lane: name, reason, record, .. } in stops.iter().filter(|stop| stop.stands_still()) {
        let (durable_since, own) = (Some(seq.saturating_sub(1)), false);
        let stop = StopState { record: *record, reason: *reason, durable_since, own };
        match book.table.of(name) {
            _ if book.table.stop_of(name).is_some() => {}
            None => book.table.parked.park(name.clone(), stop),
            Some(lane) => {
                let Some(state) = book.table.get_mut(lane) else { continue };
                state.stop = Some(stop);
                // Another lane of a former group has stopped the release that they share.
                if !state.queue.is_empty() {
                    book.abandon(lane);
                }
            }
        }
    }
    let returned = book.releases.take_list(stops, of, |lane| book.table.stop_of(lane).is_some());
    // A fetch may have left out records of these lanes that are pending again.
    book.wishes.released = book.wishes.released.union(released).union(returned);
    book.wishes.fetch |= !released.union(returned).is_empty();
}

/// Resumes each listed lane whose stopping record is gone, or whose handler this build has.
pub(super) fn resume_unstopped(book: &mut Book, stops: &[Stop], knows: impl Fn(&str) -> bool) {
    for Stop { lane: stored, record, record_exists, .. } in stops {
        let name = book.names.of(stored);
        let Some(stop) = book.table.stop_of(&name).filter(|stop| stop.record == *record) else { continue };
        if !record_exists || stop.may_be_adopted() && knows(&stored.handler) {
            let lane = book.table.of_or_insert(&name);
            book.write_lane(lane, *record, Change::Resume);
        }
    }
}

/// The keys whose stops are read again next, because an operator may have ended them: those at work, and a page of the
/// parked ones. This finds what was changed by hand or by an older version.
pub(super) fn next_review(book: &mut Book) -> Keys {
    let mut keys = book.table.parked.next_page();
    let waiting =
        book.table.iter().filter(|(_, state)| state.stop.is_some_and(|stop| stop.waits_for_others()));
    keys.extend(waiting.map(|(_, state)| key_of(&state.name)));
    keys
}

/// If the lane of a fetched record is detached and no longer stopped, lets it rejoin its group. Returns false if the
/// lane has to drain first: the record and the later ones of its key are then fetched again.
pub(super) fn rejoin(book: &mut Book, record: &Record) -> bool {
    let Some(own) = book.names.detached_lane(record) else { return true };
    if book.table.stop_of(&own).is_some() || book.releases.of(&own).is_some() {
        return true;
    }
    let is_at_work = book.table.of(&own).is_some();
    if !is_at_work && !book.fetches.is_stale(&own) {
        book.names.rejoin(&own);
        return true;
    }
    book.fetches.mark_stale(&book.names.shared(&own));
    book.is_rejoining = true;
    book.wishes.fetch |= !is_at_work;
    false
}
