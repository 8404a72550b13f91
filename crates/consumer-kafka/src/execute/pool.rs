//! Tells a pool that slow handlers occupy from an inbox that is unavailable. Other messages wait in both cases.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use keylane_inbox::{Inbox, InboxDatabase};
use tokio::time::Instant;

/// Calls that are shorter than this do not explain a long wait for a connection.
const SLOW: Duration = Duration::from_secs(1);

/// Equal for inboxes that share a pool.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct PoolId(usize);

impl PoolId {
    pub(super) fn of<DB: InboxDatabase>(inbox: &Inbox<DB>) -> Self {
        Self(std::ptr::from_ref(inbox.pool().options()).addr())
    }
}

/// What the transactional handlers of a consumer hold of one pool.
#[derive(Default)]
pub(crate) struct PoolUsage(Mutex<State>);

#[derive(Default)]
struct State {
    held: u32,
    /// Since when handlers have held at least half of the pool. The rest of the service may hold the remainder.
    busy_since: Option<Instant>,
    /// When such a period last ended, if it was slow.
    busy_until: Option<Instant>,
}

/// A handler has a connection until this is dropped.
pub(super) struct Held<'a> {
    usage: &'a PoolUsage,
    half: u32,
}

impl PoolUsage {
    pub(super) fn hold<DB: InboxDatabase>(&self, inbox: &Inbox<DB>) -> Held<'_> {
        let (mut state, half) = (self.state(), inbox.pool().options().get_max_connections().div_ceil(2));
        state.held += 1;
        if state.held == half {
            state.busy_since = Some(Instant::now());
        }
        Held { usage: self, half }
    }

    /// The part of a current wait for the inbox that slow handlers do not explain.
    pub(crate) fn unexplained(&self, waited: Duration) -> Duration {
        let state = self.state();
        if state.busy_since.is_some_and(|since| since.elapsed() >= SLOW) {
            return Duration::ZERO;
        }
        state.busy_until.map_or(waited, |until| until.elapsed().min(waited))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        let mut state = self.usage.state();
        state.held -= 1;
        if state.held < self.half && state.busy_since.take().is_some_and(|since| since.elapsed() >= SLOW) {
            state.busy_until = Some(Instant::now());
        }
    }
}
