//! The writes of a lane behind one that cannot be stored: when they are tried again, and when they are given up.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    delivery::{lock_probe::PROBE_INTERVAL, work::Write, writes::AFTER_REFUSAL},
    state::ownership::Permit,
};

pub(super) struct UnwritableLane {
    /// In their order, without those in the settle in flight.
    pub(super) writes: Vec<Write>,
    /// `None` while a try is in flight.
    pub(super) retry_at: Option<Instant>,
    /// The last pause after a refusal. Zero if the lane waits for a lock.
    backoff: Duration,
    /// When the last try began.
    tried_at: Instant,
    /// When the last try is due, once the partition is draining.
    deadline: Option<Instant>,
}

impl UnwritableLane {
    pub(super) fn new(now: Instant) -> Self {
        Self { writes: Vec::new(), retry_at: None, backoff: Duration::ZERO, tried_at: now, deadline: None }
    }

    /// Takes back the writes that the try which `began` then has not stored.
    pub(super) fn failed(&mut self, writes: Vec<Write>, began: Instant, now: Instant) {
        let is_locked = writes.iter().any(|write| write.origin.is_locked);
        self.backoff = if is_locked { Duration::ZERO } else { AFTER_REFUSAL.after(self.backoff) };
        self.retry_at = Some(now + if is_locked { PROBE_INTERVAL } else { self.backoff });
        self.tried_at = began;
        self.writes.splice(..0, writes);
    }

    pub(super) fn is_refused(&self) -> bool {
        !self.backoff.is_zero()
    }

    /// When to try again. `None` if a try is in flight, or none will follow.
    pub(super) fn next_try(&self) -> Option<Instant> {
        let at = self.retry_at.filter(|_| !self.is_over())?;
        Some(self.deadline.map_or(at, |deadline| deadline.min(at)))
    }

    /// A draining partition waits this long for a lock, so that a brief one repeats no call.
    pub(super) fn limit_drain(&mut self, wait: Duration) {
        if self.permit().is_some_and(|permit| !permit.is_current()) {
            self.deadline.get_or_insert(self.tried_at + wait);
        }
    }

    /// Whether the writes are left to the next owner of the partition.
    pub(super) fn is_over(&self) -> bool {
        let has_waited = self.deadline.is_some_and(|deadline| self.is_refused() || self.tried_at >= deadline);
        self.retry_at.is_some() && (has_waited || !self.permit().is_some_and(Permit::is_owned))
    }

    fn permit(&self) -> Option<&Permit> {
        self.writes.first()?.origin.permit.as_ref()
    }
}
