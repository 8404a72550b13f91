//! Where a call has sent its record, as far as its handler has said.

use std::{
    fmt,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use xxhash_rust::xxh3::xxh3_64;

/// The part of a handler's target that a call addresses. Only a hash of its name is kept, because a URL can be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Destination(u64);

/// The value of a [`DestinationCell`] whose record was not sent. The hashes of names are greater.
const NOT_SENT: u64 = 1;

impl Destination {
    /// The handler's target as a whole.
    pub(crate) const WHOLE: Self = Self(0);

    pub(crate) fn named(name: &str) -> Self {
        if name.is_empty() { Self::WHOLE } else { Self(xxh3_64(name.as_bytes()).max(NOT_SENT + 1)) }
    }
}

/// The destination of a record's latest call, or `None` if that has not sent it. The handler writes it through a shared
/// reference.
#[derive(Default)]
pub(crate) struct DestinationCell {
    destination: AtomicU64,
    /// The count of retries by operators when the record was fetched.
    retries: AtomicU64,
    /// Whether a test's call has asked for a turn of an account's rate.
    has_asked: AtomicBool,
    /// Whether a test has built the delivery, to call a handler without an outbox.
    is_of_test: bool,
}

impl DestinationCell {
    pub(crate) fn of_test() -> Self {
        Self { is_of_test: true, ..Self::default() }
    }

    pub(crate) fn is_of_test(&self) -> bool {
        self.is_of_test
    }

    /// Marks the delivery of a test. Returns whether it has asked for a turn before.
    pub(crate) fn asks_again(&self) -> bool {
        self.has_asked.swap(true, Relaxed)
    }

    pub(crate) fn retries(&self) -> u64 {
        self.retries.load(Relaxed)
    }

    pub(crate) fn set_retries(&self, retries: u64) {
        self.retries.store(retries, Relaxed);
    }

    pub(crate) fn get(&self) -> Option<Destination> {
        Some(self.destination.load(Relaxed)).filter(|value| *value != NOT_SENT).map(Destination)
    }

    pub(crate) fn set(&self, destination: Option<Destination>) {
        self.destination.store(destination.map_or(NOT_SENT, |destination| destination.0), Relaxed);
    }
}

impl Clone for DestinationCell {
    fn clone(&self) -> Self {
        Self {
            destination: self.destination.load(Relaxed).into(),
            retries: self.retries().into(),
            has_asked: self.has_asked.load(Relaxed).into(),
            is_of_test: self.is_of_test,
        }
    }
}

impl fmt::Debug for DestinationCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}
