//! How the first attempts at one destination have ended. Retries are left out, or a few bad records would look like an outage.

use std::{collections::VecDeque, time::Duration};

/// How many first attempts are recent. A target that serves half of its calls passes for healthy once in a million windows.
const WINDOW: usize = 32;
/// A healthy destination serves this many first attempts for each that fails.
const SERVED_PER_FAILED: u64 = 9;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    served: u64,
    failed: u64,
}

impl Tally {
    fn with(self, is_served: bool) -> Self {
        Self { served: self.served + u64::from(is_served), failed: self.failed + u64::from(!is_served) }
    }

    fn is_healthy(self) -> bool {
        self.served > 0 && self.served >= self.failed.saturating_mul(SERVED_PER_FAILED)
    }
}

#[derive(Debug, Default)]
pub(super) struct FirstAttempts {
    pub(super) total: Tally,
    /// The newest first: when it ended, its record, and whether it was served.
    recent: VecDeque<(Duration, u64, bool)>,
}

impl FirstAttempts {
    pub(super) fn add(&mut self, record: u64, is_served: bool, now: Duration) {
        self.total = self.total.with(is_served);
        self.recent.truncate(WINDOW - 1);
        self.recent.push_front((now, record, is_served));
    }

    pub(super) fn has_recent_failure(&self) -> bool {
        self.recent.iter().any(|(_, _, is_served)| !is_served)
    }

    /// Whether nearly all recent ones were served, not counting this record's and those before this time.
    pub(super) fn are_healthy_lately(&self, record: u64, from: Duration) -> bool {
        let others = self.recent.iter().filter(|(at, of, _)| *of != record && *at >= from);
        others.fold(Tally::default(), |tally, (_, _, is_served)| tally.with(*is_served)).is_healthy()
    }

    /// Whether nearly all were served since the total was `earlier`. The window alone would miss the start of an outage in a
    /// quiet service, and the failures of a burst whose successes take longer.
    pub(super) fn are_healthy_since(&self, earlier: Tally) -> bool {
        let served = self.total.served.saturating_sub(earlier.served);
        Tally { served, failed: self.total.failed.saturating_sub(earlier.failed) }.is_healthy()
    }
}
