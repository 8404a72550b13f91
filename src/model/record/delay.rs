//! Why a worker has delayed a record.

use std::time::Duration;

use super::Place;

/// The longest error text that is stored with a record.
pub(crate) const ERROR_LIMIT_BYTES: usize = 1000;

/// What a delayed record waits for. It is stored with the record, by `store/stage.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Its next attempt, after a failure or while its target is unavailable.
    Retry,
    /// The same, after it has used up its ordinary retries.
    SlowRetry,
    /// The time that its handler has asked for.
    Deferred,
    /// A turn of its account's rate.
    Throttled,
    /// The database, which has failed to reserve such a turn.
    Unreserved,
    /// The end of another transaction, which has locked a row of its key.
    Locked,
    /// A build that has its type. In claimed mode, also one that has its handler or can decode it. See `rules/missing.rs`.
    NoHandler,
}

impl Wait {
    /// Whether a call has failed. From then on, `retry.max_unavailable` counts.
    pub(crate) fn is_failure(self) -> bool {
        matches!(self, Self::Retry | Self::SlowRetry)
    }

    /// Whether the record is *deferred*: nothing has failed, and it only waits for its turn.
    pub(crate) fn is_deferral(self) -> bool {
        matches!(self, Self::Deferred | Self::Throttled | Self::Locked)
    }
}

/// The outcome of a record that is tried again later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delay {
    /// The time from the write, by the database's clock.
    pub duration: Duration,
    /// `None` keeps the stored reason and error.
    pub wait: Option<Wait>,
    /// The error of the attempt, cut to a limit.
    pub error: String,
    /// Whether the attempt counts.
    pub counted: bool,
    /// For how long an open circuit has held the record back. It counts as failing for that long, but not from before it was due.
    pub held_for: Duration,
    /// Its place in the line of an account. It is then woken before its delay has passed.
    pub place: Option<Box<Place>>,
}

impl Delay {
    /// An ordinary retry.
    pub fn retry(duration: Duration, error: String, counted: bool) -> Self {
        Self { error, counted, ..Self::of(Wait::Retry, duration) }
    }

    /// A wait that counts no attempt.
    pub(crate) fn of(wait: Wait, duration: Duration) -> Self {
        Self {
            duration,
            wait: Some(wait),
            error: String::new(),
            counted: false,
            held_for: Duration::ZERO,
            place: None,
        }
    }

    /// A wait that is no failure never replaces the reason and the error of one.
    pub(crate) fn unless_failed(self, has_failed: bool) -> Self {
        Self { wait: self.wait.filter(|_| !has_failed), ..self }
    }

    /// What its stop stores as `released_to`.
    pub(crate) fn stored_account(&self) -> i64 {
        self.place.as_ref().map_or(0, |place| place.account.stored())
    }

    pub(crate) fn is_failure(&self) -> bool {
        self.wait.is_some_and(Wait::is_failure)
    }
}
