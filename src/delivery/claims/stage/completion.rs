//! What becomes of a claim when its run has ended.

use tokio::time::Instant;

use super::Claims;
use crate::{
    delivery::{
        ERROR_PAUSE,
        outcome::{Outcome, Run},
    },
    model::record::{Change, Delay, Record, Wait},
    rules::missing::SHORTEST_DELAY,
    store::ClaimEnd,
};

impl Claims {
    /// Adds the outcomes of a run.
    pub(crate) fn complete_run(&mut self, run: Run, now: Instant) {
        self.waiting.complete_run(&run);
        // From the end, so that records that were not tried keep their places.
        for (item, outcome) in run.lanes.into_iter().rev().flat_map(|lane| lane.items.into_iter().rev()) {
            let (id, token) = (item.id(), item.record.delivery.generation.0);
            match outcome {
                Outcome::Completed => self.end(&item.record, ClaimEnd::Complete),
                Outcome::Changed(change) => self.change(&item.record, *change, now),
                // Its call was cancelled for another record of the batch, or by a shutdown. If its transaction commits
                // after all, the release finds no record.
                Outcome::Lost
                    if (self.stopping || !run.entry.form.is_transactional()) && self.holds(id, token) =>
                {
                    self.release(&item)
                }
                Outcome::Written | Outcome::Lost => self.remove(id, token),
                Outcome::Stale => self.release(&item),
                Outcome::Untried if self.stopping => self.end(&item.record, ClaimEnd::Release),
                // A lapse has removed it.
                Outcome::Untried if !self.holds(id, token) => {}
                Outcome::Untried => self.waiting.put_back(run.entry.number, item),
                Outcome::Aborted(error) => {
                    self.signals.push(error.signal());
                    let delay = Delay::retry(ERROR_PAUSE, error.chain(), false);
                    self.change(&item.record, Change::Delay { delay, stop: false }, now);
                }
            }
        }
    }

    fn change(&mut self, record: &Record, change: Change, now: Instant) {
        match change {
            Change::Delay { delay, .. } => {
                self.wants.due_in(delay.duration, now);
                self.end(record, ClaimEnd::Delay(delay));
            }
            Change::Fail { error, counted, .. } => self.end(record, ClaimEnd::Fail { error, counted }),
            Change::Unroutable => self.wait_for_another_build(record),
            Change::Complete | Change::CompleteAndResume | Change::CompleteAndRelease => {
                self.end(record, ClaimEnd::Complete)
            }
            Change::CompleteUndelivered { how, error, .. } => {
                self.end(record, ClaimEnd::CompleteUndelivered { how, error })
            }
            // Changes of lanes, of which claimed mode has none.
            Change::Resume
            | Change::Recall
            | Change::Split { .. }
            | Change::Release { .. }
            | Change::StopRelease { .. }
            | Change::Hold { .. } => {}
        }
    }

    pub(super) fn wait_for_another_build(&mut self, record: &Record) {
        self.end(record, ClaimEnd::Delay(Delay::of(Wait::NoHandler, SHORTEST_DELAY)));
    }
}
