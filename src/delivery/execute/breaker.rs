//! What a handler's circuit does to a run: it keeps calls from beginning, and failures from counting.

use std::time::Duration;

use super::{context::ExecContext, flight::Flight};
use crate::{
    delivery::{circuits::Gate, outcome::Outcome, signals::ERROR_LIMIT_BYTES},
    handler::Entry,
    model::record::{Change, Record},
    rules::{
        circuit::Verdict,
        retry::{Fault, RetryPolicy},
    },
};

/// Stops a lane of the run if a pause or an open circuit forbids its next call. Returns whether it did.
pub(super) fn stop_if_open(
    flight: &mut Flight<'_>,
    entry: &Entry,
    lane: usize,
    context: &ExecContext,
) -> bool {
    let Some(item) = flight.next(lane) else { return false };
    match context.circuits.gate(entry, item.id()) {
        _ if context.vitals.is_paused(&entry.id) => {}
        Gate::Call => return false,
        Gate::Leave => {}
        Gate::Defer(mut error) => {
            error.truncate(error.floor_char_boundary(ERROR_LIMIT_BYTES));
            // Due at once, so that whichever instance finds the circuit closed delivers it without another write.
            // The lane stops even if failures would not stop it, because first attempts keep their order.
            let (delay, stop) = (Duration::ZERO, true);
            flight.end(lane, Outcome::of(Change::Retry { delay, error, stop, counted: false }));
        }
    }
    flight.stop(lane);
    true
}

/// Reports a failure to the circuit, and returns the fault that the retry policy is to see.
pub(super) fn judge<'a>(
    flight: &Flight<'_>,
    (entry, policy): (&Entry, &RetryPolicy),
    record: &Record,
    (fault, error): (Fault<'a>, &str),
    context: &ExecContext,
) -> Fault<'a> {
    let Some(breaker) = &entry.circuit_breaker else { return fault };
    if flight.has_successes() || !policy.may_be_outage(fault) {
        return fault;
    }
    match context.circuits.failed(entry, record, (error, fault.retry_after)) {
        Verdict::Counts => fault,
        Verdict::Opens | Verdict::Spared => Fault {
            unavailable: true,
            retry_after: fault.retry_after.or(Some(breaker.probe_interval)),
            ..fault
        },
        Verdict::Exhausted => Fault { unavailable: false, ..fault },
    }
}
