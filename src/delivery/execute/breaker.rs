//! What an outage does to a run: it keeps calls from beginning, and failures from counting.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::{context::ExecContext, flight::Flight};
use crate::{
    delivery::{
        outage::{attempt_of, identity},
        outcome::Outcome,
        signals::ERROR_LIMIT_BYTES,
    },
    handler::{Entry, HandlerError},
    model::record::{Change, Record},
    rules::{
        circuit::FailedCall,
        lifecycle::Step,
        outage::{Failure, Verdict, Waiting},
        retry::{LateFailure, RetryPolicy},
        trouble::FailedTry,
    },
    store::EXHAUSTED,
    telemetry::Signal,
};

/// A record's wait is not backdated by less.
const LEAST_BACKDATING: Duration = Duration::from_millis(100);

/// Stops a lane of the run if a pause or an open circuit forbids its next call. Returns whether it did.
pub(super) fn stop_if_open(
    flight: &mut Flight<'_>,
    entry: &Entry,
    lane: usize,
    context: &ExecContext,
) -> bool {
    let Some(item) = flight.next(lane) else { return false };
    // Records may be discarded during a pause, so those that have met one are fetched again.
    if context.instance.pauses().is_paused(&entry.id)
        || context.instance.pauses().was_paused_after(&entry.id, item.fetched_at)
    {
        flight.end(lane, Outcome::Stale);
        return true;
    }
    let is_open = context.circuits.stops(entry, item.id());
    if is_open {
        flight.stop(lane);
    }
    is_open
}

/// An attempt whose handler has returned an error.
pub(super) struct FailedAttempt<'a> {
    pub(super) record: &'a Record,
    pub(super) cause: &'a HandlerError,
    pub(super) policy: &'a RetryPolicy,
    /// For how long the record has been failing.
    pub(super) waited: Duration,
    pub(super) entry: &'a Entry,
    pub(super) context: &'a ExecContext,
}

impl FailedAttempt<'_> {
    pub(super) fn judge(&self, flight: &Flight<'_>, error: &str, roll: f64) -> (Verdict, Waiting) {
        let Self { record, cause, policy, waited, entry, context } = *self;
        let (id, key) = (record.delivery.id, xxh3_64(record.delivery.key.as_bytes()));
        let (fault, is_pacing) = (cause.fault(), cause.is_pacing());
        let attempt = attempt_of(record, flight.started(), context.is_claimed);
        let failure = Failure {
            record: identity(record),
            attempt,
            postponed: cause.postponed(),
            call: FailedCall { id, key, retry_after: fault.retry_after, is_pacing, policy, waited },
            fault,
            error,
            is_refutable: cause.is_refutable(),
            has_company: attempt.is_some_and(|it| flight.has_served(it.destination)),
            roll,
        };
        context.circuits.judge(entry, failure)
    }

    /// The late retry that replaces a failure, if there is one. The stored `error` marks its record for the alarm.
    pub(super) fn retry_late(&self, failure: LateFailure<'_>, error: &mut String) -> Option<Step> {
        let Self { record, policy, entry, context, .. } = *self;
        let delay = context.late_retries.delay(entry, policy, failure, context.clock.now())?;
        if failure.failures == policy.max_retries + 1 {
            context.observers.emit(Signal::RetriesExhausted {
                record: record.delivery.id,
                event_id: record.delivery.event_id,
                trace_id: record.delivery.trace_id().map(str::to_owned),
                lane: record.lane(),
                attempts: failure.failures,
                error: error.clone(),
            });
        }
        error.insert_str(0, EXHAUSTED);
        error.truncate(error.floor_char_boundary(ERROR_LIMIT_BYTES));
        Some(Step::Retry { delay })
    }

    /// Counts the call against this instance, unless the record or the target's rate limit explains its failure.
    pub(super) fn count_as_trouble(&self, began: Duration, error: &str) {
        let Self { record, cause, policy, entry, context, .. } = *self;
        let is_sent = record.delivery.destination.get().is_some() && cause.postponed().is_none();
        if !is_sent || cause.fault().expired {
            return;
        }
        let (troubles, is_first) = (context.instance.troubles(), record.is_first_attempt());
        if is_first {
            troubles.first_attempt(entry.number, false);
        }
        if policy.may_be_outage(cause.fault()) && !cause.is_pacing() {
            let key = is_first.then(|| xxh3_64(record.delivery.key.as_bytes()));
            let failed = FailedTry { began, ended: context.clock.now() };
            troubles.call_failed(entry.number, failed, key, error);
        }
    }

    /// Tracks whether the record waits for the target of its handler. Failures that count only because it has waited too long
    /// keep the wait. Returns the change to write instead of the step's, if an open circuit has held the record back for longer
    /// than it has `waited`.
    pub(super) fn track_wait(&self, step: Step, waiting: Waiting, error: &str) -> Option<Change> {
        let Self { record, policy, waited, entry, context, .. } = *self;
        let (id, targets) = (record.delivery.id, context.instance.outages());
        let (
            Step::Wait { delay } | Step::Retry { delay },
            Waiting::Target(destination) | Waiting::Asked(destination),
        ) = (step, waiting)
        else {
            targets
                .end(id, || context.clock.now())
                .into_iter()
                .for_each(|signal| context.observers.emit(signal));
            return None;
        };
        let (now, alarm) =
            (context.clock.now(), matches!(waiting, Waiting::Target(_)).then_some(policy.unavailable_alarm));
        let raised = targets.wait(id, (&record.delivery.handler, error), (now, now + delay), alarm);
        raised.into_iter().for_each(|signal| context.observers.emit(signal));
        let held_for = context.circuits.held_for(entry, destination).min(record.delivery.age);
        targets.locate(id, destination, held_for, now);
        let stop = entry.lane_rules.stop_on_first_failure;
        (matches!(step, Step::Wait { .. }) && held_for > waited + LEAST_BACKDATING).then(|| Change::Wait {
            delay,
            error: error.to_owned(),
            stop,
            held_for,
        })
    }
}
