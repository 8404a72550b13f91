//! What the first attempts of a handler say about the replica that makes them. Retries say little: the records of one dead
//! destination can outnumber all others.

use std::time::Duration;

/// The keys whose first attempts must fail in a row.
const KEYS: usize = 4;
/// The time after which a [`Surplus`] is halved.
const HALF_LIFE_SECONDS: u64 = 15;

/// A failed try. Times are on the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailedTry {
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
}

/// The failed tries of one trouble.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failures {
    /// When they became trouble.
    pub(crate) since: Duration,
    /// A delivery of a peer before this time does not show that it differs from this replica.
    pub(crate) evidence_from: Duration,
    /// The try that began last.
    pub(crate) latest: FailedTry,
    /// When a call began that has succeeded, if no first attempt has failed since. It may have been luck, or the recovery.
    pub(crate) success: Option<Duration>,
}

impl Failures {
    /// Failures of database calls, which are trouble at once. They are repeated within seconds, so the end of a common
    /// outage shows here as soon as on the peers.
    pub(crate) fn of_database(first: FailedTry) -> Self {
        Self { since: first.ended, evidence_from: Duration::ZERO, latest: first, success: None }
    }

    pub(crate) fn add(&mut self, failed: FailedTry) {
        if failed.began >= self.latest.began {
            self.latest = failed;
        }
    }
}

/// The failed calls of a handler. They are trouble once first attempts have failed for enough keys in a row, and until two
/// calls succeed with no failed first attempt between them. Among many retries that happens by luck, so two first attempts,
/// or as many records as began the trouble, must have been delivered in a row.
#[derive(Debug, Default)]
pub(crate) struct Streak {
    /// Hashes of the keys, until there are enough.
    keys: Vec<u64>,
    began: Option<Duration>,
    failures: Option<Failures>,
    /// The records delivered since any call failed, and the first attempts delivered since one of those did.
    delivered: usize,
    delivered_at_once: usize,
}

impl Streak {
    /// `first_of_key` is the hash of the record's key, if this was its first attempt.
    pub(crate) fn failed(&mut self, failed: FailedTry, first_of_key: Option<u64>) {
        if let Some(failures) = &mut self.failures {
            self.delivered = 0;
            if first_of_key.is_some() {
                (failures.success, self.delivered_at_once) = (None, 0);
            }
            return failures.add(failed);
        }
        let Some(key) = first_of_key.filter(|key| !self.keys.contains(key)) else { return };
        self.keys.push(key);
        let evidence_from = *self.began.get_or_insert(failed.began);
        if self.keys.len() >= KEYS {
            self.failures =
                Some(Failures { since: failed.ended, evidence_from, latest: failed, success: None });
        }
    }

    /// The call that `began` then has delivered a record. Returns whether that ends the streak. The records of a batch
    /// share one call.
    pub(crate) fn succeeded(&mut self, began: Duration, is_batch: bool, is_first: bool) -> bool {
        if let Some(failures) = &mut self.failures {
            self.delivered += 1;
            self.delivered_at_once += usize::from(is_first);
            let is_second_call = failures.success.is_some_and(|earlier| !is_batch || earlier != began);
            failures.success.get_or_insert(began);
            if !is_second_call || self.delivered_at_once < 2 && self.delivered < KEYS {
                return false;
            }
        }
        *self = Self::default();
        true
    }

    /// `None` unless the streak is long enough to be trouble.
    pub(crate) fn failures(&self) -> Option<Failures> {
        self.failures
    }
}

/// The records that were delivered at their first attempts, less the *overtaken* failures: those whose calls began no later
/// than a successful one. Slow failures end after the rest of their burst, and would otherwise look like failures in a row.
///
/// It fits into an atomic: the number of half-lives on the clock, above the count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Surplus(pub(crate) u64);

impl Surplus {
    #[must_use]
    pub(crate) fn and_delivery(self, at: Duration) -> Self {
        let (period, count) = self.decayed(at);
        Self::new(period, count.saturating_add(1))
    }

    /// `None` if nothing is left to excuse the failure.
    pub(crate) fn less_failure(self, at: Duration) -> Option<Self> {
        let (period, count) = self.decayed(at);
        Some(Self::new(period, count.checked_sub(1)?))
    }

    fn new(period: u32, count: u32) -> Self {
        Self(u64::from(period) << 32 | u64::from(count))
    }

    /// Calls end in any order, so `at` may be before the last change.
    fn decayed(self, at: Duration) -> (u32, u32) {
        let (before, count) = ((self.0 >> 32) as u32, self.0 as u32);
        let period = before.max((at.as_secs() / HALF_LIFE_SECONDS) as u32);
        (period, count.checked_shr(period - before).unwrap_or(0))
    }
}

/// Which of the last 32 first attempts delivered something. It fits into an atomic: one bit per attempt, above a bit per
/// delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecentAttempts(pub(crate) u64);

impl RecentAttempts {
    #[must_use]
    pub(crate) fn and(self, delivered: bool) -> Self {
        let (attempts, deliveries) = self.halves();
        Self(u64::from(attempts << 1 | 1) << 32 | u64::from(deliveries << 1 | u32::from(delivered)))
    }

    pub(crate) fn mostly_delivered(self) -> bool {
        let (attempts, deliveries) = self.halves();
        2 * deliveries.count_ones() > attempts.count_ones()
    }

    fn halves(self) -> (u32, u32) {
        ((self.0 >> 32) as u32, self.0 as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A digit is a failed first attempt of that key, `r` a failed retry, `+` a successful first attempt, `b` one within a
    /// batch, and `s` a successful retry.
    fn after(calls: &str) -> Option<Failures> {
        let (mut streak, at) = (Streak::default(), Duration::ZERO);
        for call in calls.chars() {
            match call {
                '+' | 'b' | 's' => drop(streak.succeeded(at, call == 'b', call != 's')),
                _ => streak.failed(FailedTry { began: at, ended: at }, call.to_digit(10).map(u64::from)),
            }
        }
        streak.failures()
    }

    #[test]
    fn trouble_begins_with_four_keys_and_ends_with_two_successes() {
        for calls in ["1234", "1234+", "1234+5+", "1234bb", "1234srssrsr+"] {
            assert!(after(calls).is_some(), "{calls}");
        }
        for calls in ["123123", "rrrrr", "123+4", "1234++", "1234+r+", "1234rssss"] {
            assert!(after(calls).is_none(), "{calls}");
        }
        let is_recovering = |calls| after(calls).unwrap().success.is_some();
        assert_eq!(["1234+", "1234+r", "1234+1"].map(is_recovering), [true, true, false]);
    }

    #[test]
    fn a_surplus_excuses_one_failure_per_delivery_and_is_halved_every_15_seconds() {
        let s = Duration::from_secs;
        let surplus = (0..40).fold(Surplus::default(), |surplus, _| surplus.and_delivery(s(100)));
        let excused =
            |at| std::iter::successors(surplus.less_failure(at), |rest| rest.less_failure(at)).count();
        assert_eq!([0, 100, 115, 130, 190, 10_000].map(s).map(excused), [40, 40, 20, 10, 0, 0]);
    }

    #[test]
    fn only_the_last_32_attempts_count() {
        let after = |delivered: usize, failed: usize| {
            let attempts = std::iter::repeat_n(true, delivered).chain(std::iter::repeat_n(false, failed));
            attempts.fold(RecentAttempts::default(), RecentAttempts::and).mostly_delivered()
        };
        assert_eq!([after(0, 0), after(1, 0), after(1, 1)], [false, true, false]);
        assert_eq!([after(100, 15), after(100, 16)], [true, false]);
    }
}
