//! What the cluster, delivery and monitoring of one instance share, from its join until it leaves.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::sync::watch;

use super::{
    ejection::troubles::{OwnTrouble, Subject, Troubles},
    outage::OutageTracker,
    ownership::Ownership,
    pauses::Pauses,
    row_locks::RowLocks,
    status::InstanceStatus,
};
use crate::{
    model::record::Delivery,
    rules::ejection::streak::FailedTry,
    store::StoreError,
    support::clock::Clock,
    telemetry::{Observers, Stall, TroubleCause},
};

/// A handle on the state of one instance.
#[derive(Clone)]
pub(crate) struct InstanceContext(Arc<Shared>);

struct Shared {
    clock: Clock,
    ownership: Ownership,
    status: InstanceStatus,
    outages: OutageTracker,
    pauses: Pauses,
    troubles: Troubles,
    row_locks: RowLocks,
    /// The cluster's change counter, as of the last poll.
    changes: watch::Sender<i64>,
    /// The time of that poll, in microseconds on the clock.
    polled_at: AtomicU64,
    /// The number of retries by operators, as last read.
    operator_retries: AtomicU64,
}

impl InstanceContext {
    pub(crate) fn new(clock: Clock) -> Self {
        Self::of(Ownership::new(clock), clock)
    }

    /// `clock` must be the one that measures the lease.
    pub(crate) fn of(ownership: Ownership, clock: Clock) -> Self {
        Self(Arc::new(Shared {
            clock,
            ownership,
            status: InstanceStatus::default(),
            outages: OutageTracker::default(),
            pauses: Pauses::default(),
            troubles: Troubles::default(),
            row_locks: RowLocks::default(),
            changes: watch::Sender::new(0),
            polled_at: AtomicU64::new(0),
            operator_retries: AtomicU64::new(0),
        }))
    }

    pub(crate) fn clock(&self) -> Clock {
        self.0.clock
    }

    pub(crate) fn ownership(&self) -> &Ownership {
        &self.0.ownership
    }

    pub(crate) fn status(&self) -> &InstanceStatus {
        &self.0.status
    }

    pub(crate) fn outages(&self) -> &OutageTracker {
        &self.0.outages
    }

    pub(crate) fn pauses(&self) -> &Pauses {
        &self.0.pauses
    }

    pub(crate) fn troubles(&self) -> &Troubles {
        &self.0.troubles
    }

    pub(crate) fn row_locks(&self) -> &RowLocks {
        &self.0.row_locks
    }

    /// The troubles of this instance, except those of paused handlers.
    pub(crate) fn current_troubles(&self, now: Duration) -> Vec<OwnTrouble> {
        let mut troubles = self.0.troubles.list(now);
        troubles.retain(|trouble| trouble.subject.1.as_ref().is_none_or(|id| !self.0.pauses.is_paused(id)));
        troubles
    }

    /// For how long a record of this handler has been failing, less the handler's last pause.
    pub(crate) fn failing_for(&self, handler: &str, delivery: &Delivery, now: Duration) -> Duration {
        self.0.pauses.deduct(handler, self.0.outages.failing_for(delivery, now), now)
    }

    /// The open circuits and unavailable targets of this instance.
    pub(crate) fn outage_stalls(&self, now: Duration) -> Vec<Stall> {
        let outages = self.0.outages.outages(now).into_iter();
        outages.map(|of| Stall::outage(of.handler, of.circuit_open, of.lasted, Some(of.last_error))).collect()
    }

    /// Tells observers that the alarms of this instance have ended with it. Whoever delivers next raises those that still apply.
    pub(crate) fn end_alarms(&self, observers: &Observers) {
        let outages = self.0.outages.end_all(self.0.clock.now());
        outages.into_iter().chain(self.0.status.end_alarms()).for_each(|signal| observers.emit(signal));
    }

    /// Records that a database call has just failed, which `began` at this time on the clock.
    pub(crate) fn call_failed(&self, subject: Subject, began: Duration, error: &StoreError) {
        let failed = FailedTry { began, ended: self.0.clock.now() };
        self.0.troubles.database_failed(subject, failed, error.chain());
    }

    /// Records that outcomes have been written.
    pub(crate) fn settle_ends(&self) {
        self.0.status.settle_ends();
        self.0.troubles.database_succeeded(TroubleCause::Settles);
    }

    /// Publishes the cluster's change counter, which a fetch has read.
    pub(crate) fn publish_changes(&self, changes: i64) {
        self.0.polled_at.store(self.0.clock.now().as_micros() as u64, SeqCst);
        self.0.changes.send_if_modified(|seen| std::mem::replace(seen, changes) != changes);
    }

    /// The cluster's change counter. The receiver wakes when it changes.
    pub(crate) fn changes(&self) -> watch::Receiver<i64> {
        self.0.changes.subscribe()
    }

    /// Whether a fetch has read the counter since this time on the clock.
    pub(crate) fn has_polled_since(&self, time: Duration) -> bool {
        Duration::from_micros(self.0.polled_at.load(SeqCst)) >= time
    }

    /// The number of retries by operators, as last read.
    pub(crate) fn operator_retries(&self) -> u64 {
        self.0.operator_retries.load(SeqCst)
    }

    pub(crate) fn set_operator_retries(&self, count: u64) {
        self.0.operator_retries.fetch_max(count, SeqCst);
    }
}
