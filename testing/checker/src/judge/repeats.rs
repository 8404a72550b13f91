//! A successful call repeats only for a cause.

use super::{
    Judge,
    line::{Line, violation},
    records::{Record, State},
};
use crate::{Called, Invariant, Repeats, Violation};

impl Judge {
    pub(super) fn judge_repeat(
        &self,
        record: &Record,
        called: &Called,
        line: &Line,
    ) -> Result<(), Violation> {
        let has_succeeded = matches!(record.state, State::Done | State::Redo);
        if !has_succeeded || self.expect.repeats == Repeats::Any || record.exempt {
            return Ok(());
        }
        // A commit would have ended the record, so the call has left no effect.
        let was_rolled_back =
            self.has_rows() && self.transactional.contains(&record.handler) && !record.by_fallback;
        if was_rolled_back || self.may_be_lost(record, called) {
            return Ok(());
        }
        let text = format!("record {} had succeeded and is called again without a fault", record.number());
        let shown = [record.began.as_ref(), record.ended.as_ref(), Some(line)];
        Err(violation(Invariant::Replays, text, shown))
    }

    /// Whether something explains that the outcome of the record's last call was not stored before this call of its lane.
    pub(super) fn may_be_lost(&self, record: &Record, called: &Called) -> bool {
        let began = record.began.as_ref().map_or(0, |began| began.event.at);
        self.is_disturbed(record.instance, began)
            || self.departures.was_forced(record.instance, began)
            || self.was_given_up(record, called)
    }
}
