//! What all attempts of an instance have in common.

use std::{pin::Pin, sync::Arc, time::Duration};

use super::{
    claim_expiry::Expiry, misused::Misused, slot::Transacted, slow_retries::SlowRetries,
    suspension::Suspension,
};
use crate::{
    delivery::{accounts::Accounts, config::DeliveryConfig, outage::Circuits, reservations::Reservations},
    handler::{Entry, Misuse, Registry, States, TestMode},
    model::record::Record,
    rules::ejection::streak::FailedTry,
    state::context::InstanceContext,
    store::{FenceRow, Store},
    support::{clock::Clock, unwind::caught},
    telemetry::{
        Observers, POOL_CALL, TroubleCause,
        meter::{Attempt, Meters},
        trace::trace_id,
    },
};

/// The context of all attempts of one instance.
pub(crate) struct ExecContext {
    pub(crate) states: States,
    pub(crate) observers: Observers,
    pub(crate) clock: Clock,
    /// How long a call may hold a partition that is to be drained: the hand-over timeout less the write of
    /// the last outcome.
    pub(crate) longest_hold: Duration,
    pub(crate) meters: Meters,
    pub(crate) circuits: Circuits,
    pub(in crate::delivery) accounts: Accounts,
    pub(in crate::delivery) reservations: Reservations,
    pub(super) misused: Misused,
    pub(super) instance: InstanceContext,
    pub(super) suspension: Suspension,
    pub(super) expiry: Expiry,
    pub(super) slow_retries: SlowRetries,
    pub(super) test_mode: TestMode,
    /// Whether the generation of a record is the token of its claim.
    pub(crate) is_claimed: bool,
}

impl ExecContext {
    /// Claimed mode has no fence.
    pub(crate) fn new(
        registry: &Registry,
        (store, fence): (&Arc<dyn Store>, Option<FenceRow>),
        observers: &Observers,
        context: &InstanceContext,
        (config, longest_hold): (&DeliveryConfig, Duration),
    ) -> Self {
        let concurrency = (config.concurrency, config.transactional_concurrency);
        let reservations = Reservations::start(store, observers);
        Self {
            circuits: Circuits::new(registry, observers, context, concurrency),
            accounts: Accounts::new(registry, (store, fence), (&reservations, observers), config.concurrency),
            reservations,
            misused: Misused::default(),
            slow_retries: SlowRetries::new(registry, config),
            test_mode: registry.test_mode.get(),
            states: registry.states.clone(),
            observers: observers.clone(),
            clock: context.clock(),
            meters: context.status().meters(),
            longest_hold,
            instance: context.clone(),
            suspension: Suspension::default(),
            expiry: Expiry::default(),
            is_claimed: fence.is_none(),
        }
    }

    /// Waits for a call of these records. `None` if one of their claims has expired, and the caller must drop the call.
    pub(super) async fn while_claimed<T>(
        &self,
        records: &[&Record],
        call: Pin<&mut impl Future<Output = T>>,
    ) -> Option<T> {
        if self.is_claimed { self.expiry.attend(records, call).await } else { Some(call.await) }
    }

    /// The record waits for another build. In claimed mode it is claimed again meanwhile, but not called.
    pub(super) fn misused(&self, record: &Record, misuse: Misuse) {
        if self.is_claimed {
            self.misused.add(record, misuse);
        }
    }

    /// Counts a call that has just returned.
    pub(super) fn called(&self, entry: &Entry, started: Duration) {
        if let Some(meter) = self.meters.get(entry.number) {
            meter.called(self.clock.now().saturating_sub(started));
        }
    }

    /// Records whether the transaction that was wanted at `started` has begun.
    pub(super) fn transacted(&self, entry: &Entry, transacted: &Transacted, started: Duration) {
        let (troubles, cause) = (self.instance.troubles(), TroubleCause::Transactions);
        match transacted {
            Transacted::Aborted(error) if matches!(error.call, "begin" | POOL_CALL) => {
                let failed = FailedTry { began: started, ended: self.clock.now() };
                troubles.database_failed((cause, Some(entry.id.as_str().into())), failed, error.chain());
            }
            _ if troubles.cannot_begin() => troubles.database_succeeded(cause),
            _ => {}
        }
    }

    /// Counts the end of an attempt, whose call began at `started`.
    pub(super) fn ended(
        &self,
        entry: &Entry,
        record: &Record,
        attempt: Attempt,
        (started, queued_for): (Duration, Duration),
    ) {
        if let Some(meter) = self.meters.get(entry.number) {
            meter.ended(record, attempt, queued_for);
        }
        // A transactional call counts as delivered even if it has sent nothing.
        if attempt == Attempt::Delivered && record.delivery.destination.get().is_some() {
            let is_first = record.is_first_attempt();
            self.instance.troubles().delivered(entry.number, started, entry.form.batch().is_some(), is_first);
            if is_first {
                self.instance.troubles().first_attempt(entry.number, true);
            }
        }
        if matches!(attempt, Attempt::Fallback | Attempt::Failed) {
            self.circuits.forget(entry, record);
        } else if matches!(attempt, Attempt::Delivered | Attempt::Skipped) {
            self.circuits.succeeded(entry, record, started, self.is_claimed);
            // The subscriber is the user's code.
            let _ = caught(|| {
                let (handler, event_id) = (&entry.id, record.delivery.event_id);
                tracing::debug!(target: "keylane", handler, %event_id, trace_id = trace_id(record), "record delivered");
            });
        }
    }
}
