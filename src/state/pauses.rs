//! The handlers that an operator has paused, and the last pause of each that this instance has seen.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::model::name::Name;

/// The atomics spare each call the lock, unless a handler is or was just paused.
#[derive(Default)]
pub(crate) struct Pauses {
    any_paused: AtomicBool,
    /// When the pauses last changed, in microseconds on the clock.
    changed_at: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The paused handlers, with the rest of their named groups.
    paused: Vec<Name>,
    /// On the clock. A pause that still lasts ends at `Duration::MAX`.
    last: BTreeMap<Name, Range<Duration>>,
}

impl Pauses {
    /// Sets the handlers that are paused now.
    pub(crate) fn set(&self, paused: Vec<Name>, now: Duration) {
        let mut state = self.state();
        for (_, pause) in state.last.iter_mut().filter(|(handler, _)| !paused.contains(handler)) {
            pause.end = pause.end.min(now);
        }
        for handler in &paused {
            if state.last.get(handler).is_none_or(|pause| pause.end <= now) {
                state.last.insert(handler.clone(), now..Duration::MAX);
            }
        }
        self.changed_at.store(now.as_micros() as u64, Relaxed);
        self.any_paused.store(!paused.is_empty(), Relaxed);
        state.paused = paused;
    }

    pub(crate) fn paused(&self) -> Vec<Name> {
        self.state().paused.clone()
    }

    pub(crate) fn is_paused(&self, handler: &str) -> bool {
        self.any_paused.load(Relaxed) && self.state().paused.iter().any(|id| id.as_str() == handler)
    }

    /// Whether a pause of the handler has begun or ended after this time.
    pub(crate) fn was_paused_after(&self, handler: &str, time: Duration) -> bool {
        let changed_at = Duration::from_micros(self.changed_at.load(Relaxed));
        changed_at > time
            && self.last(handler, changed_at).is_some_and(|(_, ended)| changed_at - ended > time)
    }

    /// The time since the handler was last paused.
    pub(crate) fn resumed_for(&self, handler: &str, now: Duration) -> Duration {
        self.last(handler, now).map_or(Duration::MAX, |(_, ended)| ended)
    }

    /// How much of the time that has `elapsed` until `now` lies outside the handler's last pause.
    pub(crate) fn deduct(&self, handler: &str, elapsed: Duration, now: Duration) -> Duration {
        let (began, ended) = self.last(handler, now).unwrap_or_default();
        elapsed - began.min(elapsed).saturating_sub(ended)
    }

    /// How long ago the handler's last pause began and ended.
    fn last(&self, handler: &str, now: Duration) -> Option<(Duration, Duration)> {
        let state = self.state();
        let (_, pause) = state.last.iter().find(|(of, _)| **of == *handler)?;
        Some((now.saturating_sub(pause.start), now.saturating_sub(pause.end)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
