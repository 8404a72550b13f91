//! The limits of writing outcomes, in both modes.

use std::time::Duration;

/// The most outcomes in one write.
pub(super) const SETTLE_LIMIT: usize = 5_000;

/// Between tries of a call whose connection has failed.
pub(super) const AFTER_ERROR: Doubling =
    Doubling { first: Duration::from_millis(10), last: Duration::from_secs(2) };
/// Between tries of an outcome that the database has refused.
pub(super) const AFTER_REFUSAL: Doubling =
    Doubling { first: Duration::from_secs(1), last: Duration::from_secs(60) };

/// Delays that double up to a limit.
pub(super) struct Doubling {
    pub(super) first: Duration,
    last: Duration,
}

impl Doubling {
    /// The delay that follows this one. The first follows zero.
    pub(super) fn after(&self, previous: Duration) -> Duration {
        (previous * 2).clamp(self.first, self.last)
    }
}
