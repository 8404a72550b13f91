//! What this instance wants to claim next.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    delivery::{ERROR_PAUSE, timers::Timers},
    model::instance::InstanceId,
    partition::{PARTITION_COUNT, Partition},
    rules::claim::{Found, Progress},
    store::{Handlers, Source},
};

/// One in this many polls searches for suspects. During a pass over the ids it also reads the index.
const POLLS_PER_SEARCH: u32 = 5;

/// What to claim next.
pub(crate) struct Wanted {
    pub(crate) source: Source,
    pub(crate) handlers: Handlers,
    pub(crate) limit: usize,
    /// The most payload bytes.
    pub(crate) bytes: usize,
}

impl Wanted {
    /// The claim of a probe, whose id a search has yet to find.
    pub(crate) const PROBE: Self =
        Self { source: Source::Record(0), handlers: Handlers::Every, limit: 1, bytes: usize::MAX };
}

/// What is wanted, and when.
pub(super) struct Wants {
    /// The times of polls and retries.
    timers: Timers,
    /// How far claims of pending records have come. `None` if none are wanted. Moved on by `want` and `found`.
    progress: Option<Progress>,
    /// Whether due records are wanted. Set by `fire`, `want_all` and `found`, cleared by `next`.
    due: bool,
    /// Where claims of due records continue. The partitions take turns, or retries that keep coming due in the lowest would
    /// starve the others.
    due_from: Option<Partition>,
    /// Whether the last claim from there has reached the end, so that the next begins at the first partition.
    due_wraps: bool,
    /// Whether a suspect is wanted. Set by `fire`, `want_suspect` and `failed`, cleared by `next`.
    suspect: bool,
    /// Whether a claim is under way. Set by `next`, cleared by `found` and `failed`.
    claiming: bool,
    /// Whether records were wanted while a claim was under way. Set by `want`, cleared by `found`.
    woken: bool,
    /// Whether the next claim of pending records reads the index. Set by `fire`, cleared by `next`.
    by_index: bool,
    /// The fewest handlers that a claim of due records has left out since pending ones had their turn. Otherwise retries would
    /// take all the room that a busy handler gets.
    owed: Option<usize>,
}

impl Wants {
    pub(super) fn new(me: InstanceId, poll_interval: Duration, now: Instant) -> Self {
        // Instances that begin at different partitions do not read past each other's locks.
        let first = me.as_uuid().as_u128() % PARTITION_COUNT as u128;
        Self {
            timers: Timers::new(me, poll_interval, now),
            progress: Partition::new(first as i64).map(Progress::new),
            due: false,
            due_from: Partition::new(first as i64),
            due_wraps: false,
            suspect: false,
            claiming: false,
            woken: false,
            by_index: false,
            owed: None,
        }
    }

    /// There may be pending records.
    pub(super) fn want(&mut self) {
        // Records that were committed after the claim under way was sent are not in its answer.
        self.woken |= self.claiming;
        self.progress.get_or_insert(Progress::new(Partition::FIRST));
    }

    /// There may be pending and due records.
    pub(super) fn want_all(&mut self) {
        self.due = true;
        self.want();
    }

    /// There may be another suspect.
    pub(super) fn want_suspect(&mut self) {
        self.suspect = true;
    }

    /// A record is due after this pause.
    pub(super) fn due_in(&mut self, pause: Duration, now: Instant) {
        self.timers.due_in(pause, now);
    }

    /// Whether a claim may be made now.
    pub(super) fn is_any(&self, now: Instant) -> bool {
        self.timers.may_fetch(now) && self.is_wanted()
    }

    fn is_wanted(&self) -> bool {
        self.due || self.suspect || self.progress.is_some()
    }

    /// What to claim next. `suspects` is the source of further suspects, if any may be held. `left_out` counts the handlers
    /// that have no room.
    pub(super) fn next(&mut self, suspects: Option<Source>, left_out: usize) -> Option<Source> {
        let is_owed = self.progress.is_some() && self.owed.take_if(|owed| left_out <= *owed).is_some();
        let due = (!is_owed && std::mem::take(&mut self.due)).then(|| self.due_source(left_out));
        if due.is_some() {
            self.owed = Some(self.owed.map_or(left_out, |owed| owed.min(left_out)));
        }
        let suspect = || std::mem::take(&mut self.suspect).then_some(suspects).flatten();
        let source = due.or_else(suspect);
        let source = source.or_else(|| Some(Source::Pending(self.progress?.next(self.by_index))))?;
        self.by_index &= !matches!(source, Source::Pending(_));
        self.claiming = true;
        Some(source)
    }

    fn due_source(&mut self, left_out: usize) -> Source {
        // A handler that is left out keeps its place for when it has room again.
        let from = if left_out == 0 && !self.due_wraps { self.due_from.take() } else { self.due_from };
        if std::mem::take(&mut self.due_wraps) {
            Source::Due
        } else {
            from.map_or(Source::Due, Source::DueFrom)
        }
    }

    /// A claim has failed: the next one waits.
    pub(super) fn failed(&mut self, source: Source, now: Instant) {
        self.claiming = false;
        self.due |= matches!(source, Source::Due | Source::DueFrom(_));
        self.suspect |= matches!(source, Source::Suspect | Source::SuspectsBelow(_));
        self.timers.pause(ERROR_PAUSE, now);
    }

    /// What a claim has found.
    pub(super) fn found(&mut self, source: Source, found: Found) {
        self.claiming = false;
        match source {
            Source::Due | Source::DueFrom(_) if found.is_full => {
                self.due = true;
                if let Some(last) = found.last {
                    // The limit may have cut the last partition short, and would do so in every round. So the next claim
                    // begins with it, unless it had this one to itself.
                    let first = if let Source::DueFrom(first) = source { first } else { Partition::FIRST };
                    self.due_from = Partition::new(i64::from(last.number()) + i64::from(last == first));
                }
            }
            Source::DueFrom(_) => (self.due, self.due_wraps) = (true, true),
            Source::Due | Source::Suspect | Source::SuspectsBelow(_) | Source::Record(_) => {}
            Source::Pending(reading) => {
                let wanted = std::mem::take(&mut self.woken).then_some(Progress::new(Partition::FIRST));
                self.progress = self.progress.and_then(|progress| progress.after(reading, found)).or(wanted);
            }
        }
    }

    /// When to call `fire`.
    pub(super) fn next_timer(&self, now: Instant) -> Instant {
        self.timers.next(self.is_wanted(), now)
    }

    /// Takes the timers whose time has come.
    pub(super) fn fire(&mut self, now: Instant) {
        let fired = self.timers.fire(now);
        self.due |= fired.due;
        if let Some(poll) = fired.poll {
            let searches = poll % POLLS_PER_SEARCH == 1;
            self.by_index |= searches;
            self.suspect |= searches;
            self.want();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_records_get_every_other_turn_of_a_busy_handler() {
        let mut wants = Wants::new(InstanceId::generate(), Duration::from_secs(1), Instant::now());
        let are_due = [0, 1, 0, 0, 0].map(|left_out| {
            wants.want_all();
            matches!(wants.next(None, left_out), Some(Source::Due | Source::DueFrom(_)))
        });
        assert_eq!(are_due, [true, true, false, true, false]);
    }
}
