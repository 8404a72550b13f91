//! What keeps a call from starting: an operator's pause, or an open circuit.

use super::{active_run::ActiveRun, context::ExecContext};
use crate::{delivery::outcome::Outcome, handler::Entry};

/// Stops a lane of the run if a pause or an open circuit forbids its next call. Returns whether it did.
pub(super) fn stop_if_open(
    active: &mut ActiveRun<'_>,
    entry: &Entry,
    lane: usize,
    context: &ExecContext,
) -> bool {
    let Some(item) = active.next(lane) else { return false };
    // Records may be discarded during a pause, so those that have met one are fetched again.
    if context.instance.pauses().is_paused(&entry.id)
        || context.instance.pauses().was_paused_after(&entry.id, item.fetched_at)
    {
        active.end(lane, Outcome::Stale);
        return true;
    }
    let is_open = context.circuits.stops(entry, item.id());
    if is_open {
        active.stop(lane);
    }
    is_open
}
