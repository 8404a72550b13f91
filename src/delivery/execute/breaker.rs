//! What an outage does to a run: it keeps calls from beginning, and failures from counting.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::{context::ExecContext, flight::Flight};
use crate::{
    delivery::outage::identity,
    handler::{Entry, HandlerError},
    model::record::Record,
    rules::{
        circuit::FailedCall,
        evidence::{Attempt, epoch},
        outage::{Failure, Verdict},
        retry::Fault,
    },
};

/// What a record waits for after a failure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Waiting {
    /// Only for its retry, if it has one.
    Retry,
    /// For a target that may be down.
    Target,
    /// For as long as its target has asked.
    Pacing,
    /// For its turn: the call has not contacted the target.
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

/// Decides whether a failure counts. Returns the fault for the retry policy, which is `unavailable` only if it does not.
/// `waited` is how long the record has waited for its target.
pub(super) fn judge<'a>(
    flight: &Flight<'_>,
    record: &Record,
    (cause, error): (&'a HandlerError, &str),
    (waited, roll): (Duration, f64),
    (entry, context): (&Entry, &ExecContext),
) -> (Fault<'a>, Waiting) {
    let (fault, policy) = (cause.fault(), cause.policy().unwrap_or(&entry.retry));
    let Some(destination) = record.delivery.destination.get().filter(|_| policy.may_be_outage(fault)) else {
        let is_put_off = fault.unavailable && policy.may_be_outage(fault);
        if !is_put_off {
            context.circuits.forget(entry, record);
        }
        return (fault, if is_put_off { Waiting::Turn } else { Waiting::Retry });
    };
    let (id, key, is_pacing) =
        (record.delivery.id, xxh3_64(record.delivery.key.as_bytes()), cause.is_pacing());
    let failure = Failure {
        attempt: Attempt {
            record: identity(record),
            failures: record.failures(),
            epoch: epoch(record.delivery.generation, context.is_claimed),
            destination,
            began: flight.started(),
        },
        call: FailedCall { id, key, retry_after: fault.retry_after, is_pacing, policy },
        fault,
        error,
        is_refutable: cause.is_refutable(),
        has_company: flight.has_served(destination),
        waited,
        roll,
    };
    let waiting = if is_pacing { Waiting::Pacing } else { Waiting::Target };
    match context.circuits.failed(entry, failure) {
        Verdict::Counts => {
            // The delay of an unavailable target does not replace the backoff.
            let retry_after = fault.retry_after.filter(|_| !fault.unavailable);
            (Fault { unavailable: false, retry_after, ..fault }, Waiting::Retry)
        }
        Verdict::Waits(delay) => (Fault { unavailable: true, retry_after: Some(delay), ..fault }, waiting),
        Verdict::Overdue => (Fault { unavailable: false, ..fault }, waiting),
    }
}
