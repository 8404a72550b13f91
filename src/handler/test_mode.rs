//! How workers behave while a helper of `keylane::testing` drives them.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    time::Duration,
};

/// Longer than any real delay, so that the test can take it off again.
pub(crate) const PARKED_FOR: Duration = Duration::from_secs(1_000 * 365 * 86_400);

/// Under a test, workers neither wait for rates nor tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TestMode {
    Off,
    /// There are no slow retries, and failures count without evidence that the target works.
    UntilIdle,
    /// Each retry is delayed by a further [`PARKED_FOR`], so that a round calls each record once.
    Once,
}

/// The mode of a registry and its handlers.
#[derive(Clone, Default)]
pub(crate) struct SharedTestMode(Arc<Shared>);

#[derive(Default)]
struct Shared {
    mode: AtomicU8,
    /// The first mistake of a handler under the test.
    misuse: Mutex<Option<String>>,
}

impl SharedTestMode {
    pub(crate) fn get(&self) -> TestMode {
        match self.0.mode.load(Relaxed) {
            0 => TestMode::Off,
            1 => TestMode::UntilIdle,
            _ => TestMode::Once,
        }
    }

    /// Fails the test, if one runs.
    pub(crate) fn report(&self, misuse: impl FnOnce() -> String) {
        if self.get() != TestMode::Off {
            self.0.misuse.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(misuse);
        }
    }

    pub(crate) fn take_misuse(&self) -> Option<String> {
        self.0.misuse.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Sets the mode until the guard is dropped.
    pub(crate) fn enter(&self, mode: TestMode) -> impl Drop {
        self.0.mode.store(mode as u8, Relaxed);
        Guard(self)
    }
}

struct Guard<'a>(&'a SharedTestMode);

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.0.0.mode.store(TestMode::Off as u8, Relaxed);
    }
}
