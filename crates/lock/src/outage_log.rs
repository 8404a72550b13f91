//! Logs why the database cannot be used. Requests are retried until their timeout, whose error has no cause.

use std::{
    fmt::Display,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(60);

/// The time of a client's last line.
#[derive(Default)]
pub(crate) struct OutageLog(Mutex<Option<Instant>>);

impl OutageLog {
    pub(crate) fn warn(&self, error: impl Display) {
        let mut logged_at = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if logged_at.is_some_and(|at| at.elapsed() < INTERVAL) {
            return;
        }
        *logged_at = Some(Instant::now());
        drop(logged_at);
        tracing::warn!(target: "keylane_lock", %error, "the database is unavailable or read-only (logged once a minute)");
    }
}
