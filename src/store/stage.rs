//! The state of a record as operators see it, derived from its row. The error texts are stored formats.

use crate::{model::record::Status, telemetry::backlog::Stage};

/// The `last_error` of a record that only waits for its turn.
pub(crate) const DEFERRED: &str = "deferred until its destination has a free slot";
/// The same for a turn of its account's rate. Such a wait raises no alarm.
pub(crate) const THROTTLED: &str = "deferred until the rate of its account has a free turn";
/// The error of a call that has got no turn. A record that has failed before keeps its `last_error` instead.
pub(crate) const NO_TURN: &str = "the account's rate has no free turn";
/// The start of the `last_error` of a record that has used up its retries, and is retried late.
pub(crate) const EXHAUSTED: &str = "retries exhausted: ";
/// The `last_error` of an unroutable record in claimed mode, which has no lanes to hold it.
pub(crate) const NO_HANDLER: &str = "the instance that claimed it has no handler for it";

/// Whether a record with this `last_error` only waits for its turn. Statements use `{deferred}`.
pub(crate) fn is_deferral(error: &str) -> bool {
    matches!(error, DEFERRED | THROTTLED)
}

/// `None` for a completed record. Statements use `{stage:…}`, which must agree.
pub(super) fn stage(status: Status, is_claimed: bool, error: Option<&str>, is_due: bool) -> Option<Stage> {
    Some(match (status, is_claimed, error) {
        (Status::Completed, ..) => return None,
        (Status::Failed, ..) => Stage::Failed,
        (Status::Held, ..) | (Status::Delayed, false, Some(NO_HANDLER)) => Stage::Held,
        (Status::Pending, ..) | (_, false, Some(DEFERRED | THROTTLED)) => Stage::Pending,
        (_, false, Some(_)) => Stage::Retrying,
        _ if is_due => Stage::Pending,
        (_, true, _) => Stage::Claimed,
        (_, false, None) => Stage::Scheduled,
    })
}
