//! What the first attempts of a handler say about the replica that makes them. Retries say little: the records of one dead
//! destination can outnumber all others.

use std::time::Duration;

/// The keys whose first attempts must fail in a row.
const KEYS: usize = 10;
/// Fewer suffice if they time out, because hanging calls use up the concurrency.
const TIMED_OUT_KEYS: usize = 4;

/// A failed try. Times are on the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailedTry {
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
}

/// Tries that have failed with no success since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failures {
    /// When they became trouble.
    pub(crate) since: Duration,
    /// A delivery of a peer before this time does not show that it differs from this replica.
    pub(crate) evidence_from: Duration,
    /// The try that began last.
    pub(crate) latest: FailedTry,
}

impl Failures {
    /// Failures of database calls, which are trouble at once. They are repeated within seconds, so the end of a common
    /// outage shows here as soon as on the peers.
    pub(crate) fn of_database(first: FailedTry) -> Self {
        Self { since: first.ended, evidence_from: Duration::ZERO, latest: first }
    }

    pub(crate) fn add(&mut self, failed: FailedTry) {
        if failed.began >= self.latest.began {
            self.latest = failed;
        }
    }
}

/// The failed calls of a handler since its last success.
#[derive(Debug, Default)]
pub(crate) struct Streak {
    /// Hashes of the keys, until there are enough.
    keys: Vec<u64>,
    timeouts: usize,
    began: Option<Duration>,
    failures: Option<Failures>,
}

impl Streak {
    /// `first_of_key` is the hash of the record's key, if this was its first attempt.
    pub(crate) fn failed(&mut self, failed: FailedTry, first_of_key: Option<u64>, timed_out: bool) {
        if let Some(failures) = &mut self.failures {
            return failures.add(failed);
        }
        let Some(key) = first_of_key.filter(|key| !self.keys.contains(key)) else { return };
        self.keys.push(key);
        self.timeouts += usize::from(timed_out);
        let evidence_from = *self.began.get_or_insert(failed.began);
        if self.keys.len() >= KEYS || self.timeouts >= TIMED_OUT_KEYS {
            self.failures = Some(Failures { since: failed.ended, evidence_from, latest: failed });
        }
    }

    /// `None` unless the streak is long enough to be trouble.
    pub(crate) fn failures(&self) -> Option<Failures> {
        self.failures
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

    fn is_trouble(keys: impl IntoIterator<Item = Option<u64>>, timed_out: bool) -> bool {
        let (mut streak, at) = (Streak::default(), Duration::ZERO);
        keys.into_iter().for_each(|key| streak.failed(FailedTry { began: at, ended: at }, key, timed_out));
        streak.failures().is_some()
    }

    #[test]
    fn trouble_takes_the_first_attempts_of_ten_keys_or_four_timeouts() {
        assert_eq!([9, 10].map(|keys| is_trouble((0..keys).map(Some), false)), [false, true]);
        assert_eq!([3, 4].map(|keys| is_trouble((0..keys).map(Some), true)), [false, true]);
        assert!(!is_trouble((0..100).map(|call| Some(call % 3)), true), "three keys");
        assert!(!is_trouble([None; 100], true), "retries");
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
