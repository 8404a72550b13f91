//! The outcomes whose rows another transaction has locked. They outlast their claims, because no other instance can claim
//! a locked record either.

use std::time::Duration;

use tokio::time::Instant;

use crate::{delivery::lock_probe::PROBE_INTERVAL, model::record::RecordId, store::ClaimOutcome};

#[derive(Default)]
pub(crate) struct LockedOutcomes {
    outcomes: Vec<ClaimOutcome>,
    probe_at: Option<Instant>,
    /// Until when a shutdown waits for locks, so that a brief one repeats no call.
    deadline: Option<Instant>,
}

impl LockedOutcomes {
    /// Keeps outcomes for the next probe, or returns them if a shutdown has waited for `wait`.
    pub(crate) fn keep(
        &mut self,
        outcomes: Vec<ClaimOutcome>,
        wait: Option<Duration>,
        now: Instant,
    ) -> Vec<ClaimOutcome> {
        if outcomes.is_empty() || wait.is_some_and(|wait| now >= *self.deadline.get_or_insert(now + wait)) {
            return outcomes;
        }
        self.outcomes.extend(outcomes);
        self.probe_at.get_or_insert(now + PROBE_INTERVAL);
        Vec::new()
    }

    /// Takes all outcomes if their probe is due.
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<Vec<ClaimOutcome>> {
        self.probe_at.take_if(|at| *at <= now).map(|_| std::mem::take(&mut self.outcomes))
    }

    /// `None` if no outcome waits.
    pub(crate) fn next_probe(&self) -> Option<Instant> {
        self.probe_at
    }

    pub(crate) fn contains(&self, id: RecordId) -> bool {
        self.outcomes.iter().any(|outcome| outcome.id == id)
    }
}
