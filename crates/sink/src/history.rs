//! Tells an outage from a bad record, by what the broker has acknowledged before and since.
//!
//! A cluster reports a node that is down with the errors of a missing target, and a bad message can close the connection
//! as an outage does. So a failure counts against its record only if a comparable message got through between the
//! record's previous failure and this one.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;

/// At least this many of the latest addresses are remembered, and as many failing records.
const REMEMBERED: usize = 8192;
/// How long a record for a new address waits for other traffic on its route. Without a limit, one unroutable record of a
/// quiet route would take a day to fail.
const GRACE: Duration = Duration::from_secs(300);

/// Identifies a message and where it goes, by hashes.
#[derive(Clone, Copy)]
pub(crate) struct Parcel {
    pub(crate) record: u64,
    pub(crate) route: u64,
    /// The target, and whatever else selects the queue.
    pub(crate) address: u64,
}

/// Rounds are numbered as they begin.
#[derive(Default)]
pub(crate) struct History {
    rounds: u64,
    /// The latest round with an acknowledgement: on the broker, on each route and for each address.
    broker: u64,
    routes: HashMap<u64, u64>,
    addresses: Recent<u64>,
    failing: Recent<Failing>,
}

#[derive(Clone, Copy)]
struct Failing {
    since: Instant,
    /// Only later rounds are evidence against the record.
    round: u64,
    is_isolated: bool,
}

/// What a failure of a message would mean, as of the start of its round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outlook {
    /// A missing or forbidden target is an outage.
    pub(crate) target_is_down: bool,
    /// A lost connection is the fault of the message, if it travels alone.
    pub(crate) broker_is_up: bool,
    /// It has lost a connection while it travelled alone.
    pub(crate) is_isolated: bool,
}

impl History {
    pub(crate) fn begin_round(&mut self) -> u64 {
        self.rounds += 1;
        self.rounds
    }

    pub(crate) fn outlook(&self, parcel: Parcel, now: Instant) -> Outlook {
        let failing = self.failing.get(parcel.record);
        let is_later = |round: u64| failing.is_some_and(|failing| round > failing.round);
        let target_is_down = match (self.addresses.get(parcel.address), self.routes.get(&parcel.route)) {
            (Some(round), _) => !is_later(round),
            (None, Some(round)) => {
                !is_later(*round) && failing.is_none_or(|failing| now - failing.since < GRACE)
            }
            (None, None) => false,
        };
        let is_isolated = failing.is_some_and(|failing| failing.is_isolated);
        Outlook { target_is_down, broker_is_up: is_later(self.broker), is_isolated }
    }

    pub(crate) fn acknowledged(&mut self, parcel: Parcel, round: u64) {
        self.broker = self.broker.max(round);
        self.routes.entry(parcel.route).and_modify(|latest| *latest = round.max(*latest)).or_insert(round);
        let latest = self.addresses.get(parcel.address).unwrap_or(0);
        self.addresses.insert(parcel.address, latest.max(round));
        self.failing.remove(parcel.record);
    }

    /// Each failure uses up the evidence against the record, so that a later outage costs it no attempts.
    pub(crate) fn failed(&mut self, parcel: Parcel, isolates: bool, now: Instant) {
        let first = Failing { since: now, round: self.rounds, is_isolated: false };
        let mut failing = self.failing.get(parcel.record).unwrap_or(first);
        failing.is_isolated |= isolates;
        failing.round = self.rounds;
        self.failing.insert(parcel.record, failing);
    }
}

/// A map that forgets old entries. When the new generation is full, it replaces the old one.
struct Recent<V> {
    new: HashMap<u64, V>,
    old: HashMap<u64, V>,
}

impl<V> Default for Recent<V> {
    fn default() -> Self {
        Self { new: HashMap::new(), old: HashMap::new() }
    }
}

impl<V: Copy> Recent<V> {
    fn get(&self, key: u64) -> Option<V> {
        self.new.get(&key).or_else(|| self.old.get(&key)).copied()
    }

    fn insert(&mut self, key: u64, value: V) {
        if self.new.len() >= REMEMBERED && !self.new.contains_key(&key) {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.insert(key, value);
    }

    fn remove(&mut self, key: u64) {
        self.new.remove(&key);
        self.old.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parcel(record: u64, address: u64) -> Parcel {
        Parcel { record, route: 0, address }
    }

    fn deliver(history: &mut History, address: u64) {
        let round = history.begin_round();
        history.acknowledged(parcel(0, address), round);
    }

    #[test]
    fn an_address_that_has_worked_is_down_until_it_takes_another_message() {
        let (mut history, now, bad) = (History::default(), Instant::now(), parcel(1, 1));
        assert!(!history.outlook(bad, now).target_is_down, "it has never worked");
        deliver(&mut history, 1);
        history.failed(bad, false, now);
        deliver(&mut history, 2);
        assert!(history.outlook(bad, now + GRACE * 9).target_is_down, "another queue proves nothing");
        deliver(&mut history, 1);
        assert!(!history.outlook(bad, now).target_is_down);
    }

    #[test]
    fn a_new_address_waits_for_traffic_on_its_route_but_not_for_long() {
        let (mut history, now, bad) = (History::default(), Instant::now(), parcel(1, 9));
        deliver(&mut history, 1);
        history.failed(bad, false, now);
        assert_eq!([now, now + GRACE].map(|at| history.outlook(bad, at).target_is_down), [true, false]);
        deliver(&mut history, 2);
        assert!(!history.outlook(bad, now).target_is_down);
    }

    #[test]
    fn each_counted_failure_needs_an_acknowledgement_of_a_later_round() {
        let (mut history, now, bad) = (History::default(), Instant::now(), parcel(1, 1));
        let concurrent = history.begin_round();
        history.failed(bad, true, now);
        history.acknowledged(parcel(2, 2), concurrent);
        assert!(!history.outlook(bad, now).broker_is_up);
        deliver(&mut history, 2);
        assert!(history.outlook(bad, now).broker_is_up);
        history.failed(bad, true, now);
        assert!(!history.outlook(bad, now).broker_is_up);
    }

    #[test]
    fn traffic_between_two_outages_is_no_evidence_in_the_second() {
        let (mut history, now, record) = (History::default(), Instant::now(), parcel(1, 1));
        history.failed(record, false, now);
        deliver(&mut history, 1);
        history.failed(record, false, now);
        let outlook = history.outlook(record, now);
        assert!(!outlook.broker_is_up && outlook.target_is_down, "{outlook:?}");
    }

    #[test]
    fn memory_is_bounded() {
        let mut history = History::default();
        (0..5 * REMEMBERED as u64).for_each(|address| deliver(&mut history, address));
        assert!(history.addresses.new.len() + history.addresses.old.len() <= 2 * REMEMBERED);
    }
}
