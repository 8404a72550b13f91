//! Whether a destination has worked between two attempts of a record.
//!
//! The evidence is a served call that began after the first attempt had failed, and ended before the second began. No
//! outage can contain both attempts then. A call that merely *ends* after the failure may have been accepted before the
//! outage, and one that ends after the second attempt began may have followed it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::model::{instance::Generation, record::Destination};

/// The most records of a handler whose last failure is remembered. One that is forgotten needs another call.
const LIMIT: usize = 65_536;

/// What an operator's retry adds to the token of a record's claims. The repair statements have the same number.
pub(crate) const TOKENS_PER_RETRY: i64 = 1_024;

/// A number that changes whenever a record's attempts may have been reset and counted again by another instance. The count
/// alone would then look as if nothing had happened.
pub(crate) fn epoch(generation: Generation, is_claimed: bool) -> i64 {
    if is_claimed { generation.0 / TOKENS_PER_RETRY } else { generation.0 }
}

/// An attempt that has failed.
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

/// The last failures of one handler's records in one instance.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    failures: BTreeMap<u64, LastFailure>,
    /// The failures after which their destination has served no call.
    unanswered: BTreeSet<(Destination, Duration, u64)>,
}

#[derive(Debug)]
struct LastFailure {
    destination: Destination,
    at: Duration,
    /// The record's count afterwards. If it has another, some other instance has counted a later failure.
    failures: u32,
    epoch: i64,
    /// How many failures in a row have not counted.
    uncounted: u32,
    /// When the first call that began after it was served.
    served_at: Option<Duration>,
}

impl Evidence {
    /// Whether a success could be evidence against some record.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.unanswered.is_empty()
    }

    /// A call is evidence for its own destination, and for what all destinations share.
    pub(crate) fn served(&mut self, destination: Destination, began: Duration, now: Duration) {
        for of in [destination, Destination::WHOLE] {
            while let Some(&first) = self.unanswered.range((of, Duration::ZERO, 0)..(of, began, 0)).next() {
                self.unanswered.remove(&first);
                self.failures.entry(first.2).and_modify(|last| last.served_at = Some(now));
            }
        }
    }

    pub(crate) fn blames(&self, attempt: Attempt) -> bool {
        self.failures.get(&attempt.record).is_some_and(|last| {
            (last.destination, last.failures, last.epoch)
                == (attempt.destination, attempt.failures, attempt.epoch)
                && last.served_at.is_some_and(|at| at <= attempt.began)
        })
    }

    /// Each failure uses up the evidence. Returns how many failures in a row have not counted, including this one.
    pub(crate) fn failed(&mut self, attempt: Attempt, counts: bool, now: Duration) -> u32 {
        let Attempt { record, destination, epoch, .. } = attempt;
        let before = self.failures.get(&record).map_or(0, |last| last.uncounted);
        self.forget(record);
        if self.failures.len() >= LIMIT {
            // The neighbor by hash is as good as a random one. Evicting the oldest would keep none of a larger cycle.
            let neighbor =
                self.failures.range(record..).chain(&self.failures).next().map(|(other, _)| *other);
            neighbor.into_iter().for_each(|other| self.forget(other));
        }
        let uncounted = if counts { 0 } else { before.saturating_add(1) };
        let failures = attempt.failures.saturating_add(counts.into());
        self.failures.insert(
            record,
            LastFailure { destination, at: now, failures, epoch, uncounted, served_at: None },
        );
        self.unanswered.insert((destination, now, record));
        uncounted
    }

    pub(crate) fn forget(&mut self, record: u64) {
        if let Some(last) = self.failures.remove(&record) {
            self.unanswered.remove(&(last.destination, last.at, record));
        }
    }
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

    /// The record fails at second 10, a call is served, and the next attempt begins at second 20.
    fn blames(failed_at: &str, (served_by, began, ended): (&str, u64, u64), failures: u32) -> bool {
        let mut evidence = Evidence::default();
        evidence.failed(attempt(0, failed_at, 9), true, at(10));
        evidence.served(Destination::named(served_by), at(began), at(ended));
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
            evidence.served(Destination::WHOLE, at(2), at(3));
            assert_eq!(evidence.blames(under(later, 4)), holds, "{is_claimed}, {later}");
        }
    }

    #[test]
    fn each_failure_uses_up_the_evidence() {
        let mut evidence = Evidence::default();
        evidence.failed(attempt(0, "", 0), false, at(1));
        evidence.served(Destination::WHOLE, at(2), at(3));
        assert!(!evidence.is_wanted());
        assert_eq!(evidence.failed(attempt(0, "", 4), false, at(5)), 2);
        assert!(!evidence.blames(attempt(0, "", 6)) && evidence.is_wanted());
    }

    #[test]
    fn a_cycle_of_more_records_than_are_remembered_still_blames_some() {
        let (mut evidence, mut blamed) = (Evidence::default(), 0);
        for round in [0, 10] {
            for number in 0..2 * LIMIT as u64 {
                let record = xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes());
                let attempt = Attempt { record, ..attempt(0, "", round) };
                blamed += usize::from(evidence.blames(attempt));
                evidence.failed(attempt, false, at(round));
            }
            evidence.served(Destination::WHOLE, at(round + 1), at(round + 2));
        }
        assert!(blamed > LIMIT / 10 && evidence.failures.len() == LIMIT, "{blamed}");
    }
}
