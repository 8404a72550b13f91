//! What an outage does to a run: it keeps calls from beginning, and failures from counting.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::{context::ExecContext, flight::Flight};
use crate::{
    delivery::outage::attempt_of,
    handler::{Entry, HandlerError, Postponed},
    model::record::{Change, Destination, Record},
    rules::{
        circuit::FailedCall,
        lifecycle::Step,
        outage::{Failure, Verdict},
        retry::RetryPolicy,
    },
};

/// A record's wait is not backdated by less.
const LEAST_BACKDATING: Duration = Duration::from_millis(100);

/// What a record waits for after a failure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Waiting {
    /// Only for its retry, if it has one.
    Retry,
    /// For a destination that may be down.
    Target(Destination),
    /// For as long as the destination, its circuit or the handler has asked. That alone raises no alarm.
    Asked(Destination),
    /// For its turn.
    Turn,
}

/// Stops a lane of the run if a pause or an open circuit forbids its next call. Returns whether it did.
pub(super) fn stop_if_open(
    flight: &mut Flight<'_>,
    entry: &Entry,
    lane: usize,
    context: &ExecContext,
) -> bool {
    let is_forbidden = |id| context.vitals.is_paused(&entry.id) || context.circuits.stops(entry, id);
    let stops = flight.next(lane).is_some_and(|item| is_forbidden(item.id()));
    if stops {
        flight.stop(lane);
    }
    stops
}

/// Decides whether a failure counts. `waited` is for how long the record has been failing.
pub(super) fn judge(
    flight: &Flight<'_>,
    record: &Record,
    (cause, error, policy): (&HandlerError, &str, &RetryPolicy),
    (waited, roll): (Duration, f64),
    (entry, context): (&Entry, &ExecContext),
) -> (Verdict, Waiting) {
    let fault = cause.fault();
    let (waits, may_be_outage) =
        (Verdict::Waits(fault.retry_after.unwrap_or_default()), policy.may_be_outage(fault));
    let attempt = match (cause.postponed(), attempt_of(record, flight.started(), context.is_claimed)) {
        (Some(Postponed::Turn), _) => return (waits, Waiting::Turn),
        (Some(Postponed::Circuit(destination)), _) => return (waits, Waiting::Asked(destination)),
        (None, Some(attempt)) if may_be_outage => attempt,
        (None, None) if may_be_outage && fault.unavailable => {
            let verdict = if waited > policy.max_unavailable { Verdict::Overdue } else { waits };
            return (verdict, Waiting::Asked(Destination::WHOLE));
        }
        (None, _) => {
            context.circuits.forget(entry, record);
            return (Verdict::Counts, Waiting::Retry);
        }
    };
    let (id, key, is_pacing) =
        (record.delivery.id, xxh3_64(record.delivery.key.as_bytes()), cause.is_pacing());
    let failure = Failure {
        attempt,
        call: FailedCall { id, key, retry_after: fault.retry_after, is_pacing, policy, waited },
        fault,
        error,
        is_refutable: cause.is_refutable(),
        has_company: flight.has_served(attempt.destination),
        roll,
    };
    match context.circuits.failed(entry, failure) {
        Verdict::Counts => (Verdict::Counts, Waiting::Retry),
        verdict if is_pacing => (verdict, Waiting::Asked(attempt.destination)),
        verdict => (verdict, Waiting::Target(attempt.destination)),
    }
}

/// Tracks whether the record waits for the target of its handler. Failures that count only because it has waited too long
/// keep the wait. Returns the change to write instead of the step's, if an open circuit has held the record back for longer
/// than it has `waited`.
pub(super) fn track_wait(
    record: &Record,
    (step, waiting, error): (Step, Waiting, &str),
    (waited, alarm): (Duration, Duration),
    (entry, context): (&Entry, &ExecContext),
) -> Option<Change> {
    let (id, targets) = (record.delivery.id, &context.targets);
    let (
        Step::Wait { delay } | Step::Retry { delay },
        Waiting::Target(destination) | Waiting::Asked(destination),
    ) = (step, waiting)
    else {
        targets.end(id, || context.clock.now()).into_iter().for_each(|signal| context.observers.emit(signal));
        return None;
    };
    let (now, alarm) = (context.clock.now(), matches!(waiting, Waiting::Target(_)).then_some(alarm));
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
