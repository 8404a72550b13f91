//! Whether a destination has worked between two attempts of a record. No number of failing keys could tell an outage from bad records.
//!
//! The evidence is another record's first attempt that began after the one attempt had failed, and was served before the other
//! began. No total outage can contain both attempts then. A call that merely *ends* after the failure may have been accepted
//! before the outage, and one that ends after the second attempt began may have followed it.
//!
//! Late evidence therefore makes the *next* failure count: counting the last one in hindsight would charge every record at the end
//! of an outage. An instance also checks the record's stored count, so that two instances cannot both charge one outage.
//!
//! A partial outage has such calls too, so nearly all first attempts around it must have been served as well: both those since the
//! record's previous failure, and the last 32. Retries are left out, or old bad records would look like an outage.

mod first_attempts;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use self::first_attempts::{FirstAttempts, Tally};
use crate::model::{instance::Generation, record::Destination};

/// The most records of a handler whose last failure is remembered. One that is forgotten needs another call.
const LIMIT: usize = 65_536;
/// The most destinations of a handler whose first attempts are remembered.
const MOST_DESTINATIONS: usize = 16_384;
/// First attempts that ended this long before a record began to fail say nothing about its failures.
const LOOKBACK: Duration = Duration::from_secs(60);

/// What an operator's retry adds to the token of a record's claims. The repair statements have the same number.
pub(crate) const TOKENS_PER_RETRY: i64 = 1_024;

/// A number that changes whenever a record's attempts may have been reset and counted again by another instance. The count
/// alone would then look as if nothing had happened.
pub(crate) fn epoch(generation: Generation, is_claimed: bool) -> i64 {
    if is_claimed { generation.0 / TOKENS_PER_RETRY } else { generation.0 }
}

/// An attempt that has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    /// A hash of the record's identity.
    pub(crate) record: u64,
    /// The attempts that had counted before it.
    pub(crate) failures: u32,
    pub(crate) epoch: i64,
    pub(crate) destination: Destination,
    pub(crate) began: Duration,
}

/// What the other records show about a destination since a record's previous failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// It has served none of them.
    Unknown,
    /// It has served some, but failed too many.
    Doubtful,
    Healthy,
}

/// The last failures of one handler's records in one instance.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    failures: BTreeMap<u64, LastFailure>,
    /// The failures after which their destination has served no call.
    unanswered: BTreeSet<(Destination, Duration, u64)>,
    /// Of the destinations that have had a failure.
    first_attempts: BTreeMap<Destination, FirstAttempts>,
    /// Those of them with a failure among their recent first attempts.
    troubled: BTreeSet<Destination>,
}

#[derive(Clone, Copy, Debug)]
struct LastFailure {
    destination: Destination,
    at: Duration,
    /// The destination's first attempts until then.
    tally: Tally,
    /// When the record first failed in this instance.
    first_at: Duration,
    /// The record's count afterwards. If it has another, some other instance has counted a later failure.
    failures: u32,
    epoch: i64,
    /// How many failures in a row have not counted.
    uncounted: u32,
    /// When the first call that began after it was served.
    served_at: Option<Duration>,
}

impl LastFailure {
    fn precedes(&self, attempt: Attempt) -> bool {
        (self.destination, self.failures, self.epoch)
            == (attempt.destination, attempt.failures, attempt.epoch)
    }
}

impl Evidence {
    /// Whether a success could be evidence against some record.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.failures.is_empty() || !self.troubled.is_empty()
    }

    /// A first attempt is evidence for its own destination, and for what all destinations share.
    pub(crate) fn served(&mut self, attempt: Attempt, now: Duration) {
        let Attempt { record, destination, began, .. } = attempt;
        if !self.is_first(attempt) {
            return;
        }
        let shared = (destination != Destination::WHOLE).then_some(Destination::WHOLE);
        for of in shared.into_iter().chain([destination]) {
            let Some(first_attempts) = self.first_attempts.get_mut(&of) else { continue };
            first_attempts.add(record, true, now);
            if !first_attempts.has_recent_failure() {
                self.troubled.remove(&of);
            }
            while let Some(&first) = self.unanswered.range((of, Duration::ZERO, 0)..(of, began, 0)).next() {
                self.unanswered.remove(&first);
                self.failures.entry(first.2).and_modify(|last| last.served_at = Some(now));
            }
        }
    }

    pub(crate) fn finding(&self, attempt: Attempt) -> Finding {
        let last = self.failures.get(&attempt.record).filter(|last| last.precedes(attempt));
        let Some(last) = last.filter(|last| last.served_at.is_some_and(|at| at <= attempt.began)) else {
            return Finding::Unknown;
        };
        let is_healthy = self.first_attempts.get(&attempt.destination).is_some_and(|others| {
            others.are_healthy_since(last.tally)
                && others.are_healthy_lately(attempt.record, last.first_at.saturating_sub(LOOKBACK))
        });
        if is_healthy { Finding::Healthy } else { Finding::Doubtful }
    }

    /// A failure uses up the evidence if it counts, or has found it doubtful. Returns how many failures in a row have not
    /// counted, including this one.
    pub(crate) fn failed(&mut self, attempt: Attempt, counts: bool, now: Duration) -> u32 {
        let Attempt { record, destination, epoch, .. } = attempt;
        let keeps_evidence = !counts && self.finding(attempt) != Finding::Doubtful;
        let (tally, before) = (self.tally_failure(attempt, now), self.failures.get(&record).copied());
        let uncounted = if counts { 0 } else { before.map_or(1, |last| last.uncounted.saturating_add(1)) };
        if let Some(last) = before.filter(|last| keeps_evidence && last.precedes(attempt)) {
            self.failures.insert(record, LastFailure { uncounted, ..last });
            return uncounted;
        }
        self.forget(record);
        evicted(&self.failures, record, LIMIT).into_iter().for_each(|other| self.forget(other));
        let failures = attempt.failures.saturating_add(counts.into());
        let first_at = before.map_or(now, |last| last.first_at);
        self.failures.insert(
            record,
            LastFailure {
                destination,
                at: now,
                tally,
                first_at,
                failures,
                epoch,
                uncounted,
                served_at: None,
            },
        );
        self.unanswered.insert((destination, now, record));
        uncounted
    }

    fn is_first(&self, attempt: Attempt) -> bool {
        attempt.failures == 0
            && !self.failures.get(&attempt.record).is_some_and(|last| last.precedes(attempt))
    }

    /// Returns the total of the destination's first attempts.
    fn tally_failure(&mut self, attempt: Attempt, now: Duration) -> Tally {
        if let Some(other) = evicted(&self.first_attempts, attempt.destination, MOST_DESTINATIONS) {
            self.first_attempts.remove(&other);
            self.troubled.remove(&other);
        }
        let is_first = self.is_first(attempt);
        let first_attempts = self.first_attempts.entry(attempt.destination).or_default();
        if is_first {
            first_attempts.add(attempt.record, false, now);
            self.troubled.insert(attempt.destination);
        }
        first_attempts.total
    }

    pub(crate) fn forget(&mut self, record: u64) {
        if let Some(last) = self.failures.remove(&record) {
            self.unanswered.remove(&(last.destination, last.at, record));
        }
    }
}

/// The entry that must make room for this hash. Its neighbor is as good as a random one, whereas evicting the oldest would keep
/// none of a larger cycle.
fn evicted<K: Copy + Ord, V>(map: &BTreeMap<K, V>, hash: K, limit: usize) -> Option<K> {
    let is_full = map.len() >= limit && !map.contains_key(&hash);
    is_full.then(|| map.range(hash..).chain(map).next().map(|(other, _)| *other)).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Duration {
        Duration::from_secs(second)
    }

    fn attempt(failures: u32, destination: &str, began: u64) -> Attempt {
        Attempt {
            record: 1,
            failures,
            epoch: 0,
            destination: Destination::named(destination),
            began: at(began),
        }
    }

    /// The first attempt of another record.
    fn other(record: u64, destination: &str, began: u64) -> Attempt {
        Attempt { record, ..attempt(0, destination, began) }
    }

    impl Evidence {
        fn blames(&self, attempt: Attempt) -> bool {
            self.finding(attempt) == Finding::Healthy
        }
    }

    /// The record fails at second 10, a call is served, and the next attempt begins at second 20.
    fn blames(failed_at: &str, (served_by, began, ended): (&str, u64, u64), failures: u32) -> bool {
        let mut evidence = Evidence::default();
        evidence.failed(attempt(0, failed_at, 9), true, at(10));
        evidence.served(other(2, served_by, began), at(ended));
        evidence.blames(attempt(failures, failed_at, 20))
    }

    #[test]
    fn only_a_call_between_the_two_attempts_is_evidence() {
        assert!(blames("", ("", 11, 20), 1));
        assert!(!blames("", ("", 10, 12), 1), "it began before the failure");
        assert!(!blames("", ("", 11, 21), 1), "it ended after the next attempt began");
        assert!(!blames("", ("", 11, 12), 2), "another instance has counted a failure since");
    }

    #[test]
    fn a_destination_is_evidence_for_itself_and_for_the_whole() {
        let cases = [("a", "a"), ("", "a"), ("a", "b"), ("a", "")];
        assert_eq!(
            cases.map(|(failed, served)| blames(failed, (served, 11, 12), 1)),
            [true, true, false, false]
        );
    }

    #[test]
    fn evidence_does_not_outlive_a_handover_or_an_operators_retry() {
        for (is_claimed, later, holds) in
            [(false, 5, true), (false, 7, false), (true, 40, true), (true, 7 + TOKENS_PER_RETRY, false)]
        {
            let under = |generation, began| Attempt {
                epoch: epoch(Generation(generation), is_claimed),
                ..attempt(1, "", began)
            };
            let mut evidence = Evidence::default();
            evidence.failed(under(5, 0), false, at(1));
            evidence.served(other(2, "", 2), at(3));
            assert_eq!(evidence.blames(under(later, 4)), holds, "{is_claimed}, {later}");
        }
    }

    #[test]
    fn only_a_failure_that_counts_uses_up_the_evidence() {
        let mut evidence = Evidence::default();
        evidence.failed(attempt(0, "", 0), false, at(1));
        evidence.served(other(2, "", 3), at(4));
        assert!(!evidence.blames(attempt(0, "", 2)), "it was served during this attempt");
        assert_eq!(evidence.failed(attempt(0, "", 2), false, at(5)), 2);
        assert!(evidence.blames(attempt(0, "", 6)));
        assert_eq!(evidence.failed(attempt(0, "", 6), true, at(7)), 0);
        assert!(!evidence.blames(attempt(1, "", 8)));
    }

    /// The other records fail, each three times, before any is served.
    #[test]
    fn nine_in_ten_first_attempts_of_other_records_must_be_served() {
        for (failed, served, finding) in [
            (0, 1, Finding::Healthy),
            (1, 0, Finding::Unknown),
            (1, 8, Finding::Doubtful),
            (1, 9, Finding::Healthy),
            (150, 50, Finding::Doubtful),
        ] {
            let mut evidence = Evidence::default();
            evidence.failed(attempt(0, "", 0), true, at(0));
            for call in 0..3 * failed {
                evidence.failed(other(100 + call / 3, "", 1), false, at(1));
            }
            (0..served).for_each(|record| evidence.served(other(1_000 + record, "", 1), at(2)));
            assert_eq!(evidence.finding(attempt(1, "", 3)), finding, "{failed}, {served}");
        }
    }

    #[test]
    fn a_cycle_of_more_records_than_are_remembered_still_blames_some() {
        let (mut evidence, mut blamed) = (Evidence::default(), 0);
        for round in [0, 10] {
            for number in 0..2 * LIMIT as u64 {
                let record = xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes());
                let attempt = Attempt { record, ..attempt(1, "", round) };
                blamed += usize::from(evidence.blames(attempt));
                evidence.failed(attempt, false, at(round));
            }
            evidence.served(other(2, "", round + 1), at(round + 2));
        }
        assert!(blamed > LIMIT / 10 && evidence.failures.len() == LIMIT, "{blamed}");
    }
}
