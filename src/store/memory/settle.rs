//! Writing outcomes, in the order of the SQL stores: completions, failures, unroutable records, holds, and
//! last the lanes that go on.

use tokio::time::Instant;

use super::outbox::Outbox;
use crate::{
    model::record::{Change, Delay, OnFailure, RecordId, Settlement, Status, StopReason, Wait},
    store::{Completed, FenceRow, RETURNED_AT_ONCE, RETURNED_FIRST, Settled, stage},
};

impl Outbox {
    /// Writes outcomes. `None` if the fence row does not have the expected counter.
    pub(super) fn settle(
        &mut self,
        fence: FenceRow,
        settlements: &[Settlement],
        completed: Completed,
        now: Instant,
    ) -> Option<Settled> {
        if !self.move_fence(fence) {
            return None;
        }
        let mut settled = Settled { xid: Some((self.allocate_xid(), self.server())), ..Settled::default() };
        for Settlement { id, change, .. } in settlements {
            if let Change::StopRelease { by } = change {
                self.stop_release(*id, *by);
            }
        }
        let (mut resumed, mut stopped) = (Vec::new(), Vec::new());
        for Settlement { id, failures, change, .. } in settlements {
            let (applied, goes_on) = match change {
                Change::Complete => (self.complete(*id, *failures, completed, now), false),
                Change::CompleteAndResume | Change::CompleteAndRelease => {
                    (self.complete(*id, *failures, completed, now), true)
                }
                Change::CompleteUndelivered { how, error, resume } => {
                    if self.is_open(*id, *failures) {
                        self.records.mark_undelivered(*id, *how, error.clone());
                    }
                    (self.complete(*id, *failures, completed, now), *resume)
                }
                Change::Delay { delay, .. } => (self.delay(*id, *failures, delay, now), false),
                Change::Recall => {
                    self.recall(*id);
                    continue;
                }
                Change::Fail { error, lane, counted } => {
                    (self.fail(*id, *failures, *counted, error), *lane == OnFailure::Continue)
                }
                Change::Unroutable => (self.set_aside(*id), false),
                Change::Resume => {
                    resumed.push((*id, RETURNED_AT_ONCE));
                    continue;
                }
                Change::Release { .. }
                | Change::StopRelease { .. }
                | Change::Split { .. }
                | Change::Hold { .. } => {
                    continue;
                }
            };
            settled.applied += usize::from(applied);
            let is_small = *change == Change::CompleteAndRelease;
            let at_once = if is_small { RETURNED_FIRST as u64 } else { RETURNED_AT_ONCE };
            resumed.extend((applied && goes_on).then_some((*id, at_once)));
            let account = change.delay().map_or(0, Delay::stored_account);
            stopped.extend(reason(change).filter(|_| applied).map(|reason| (reason, *id, account)));
        }
        resumed.retain(|(id, _)| stopped.iter().all(|(_, stopping, _)| stopping != id));
        // If several records stop one lane, the stop names the first record of the first reason.
        stopped.sort_unstable();
        stopped.into_iter().for_each(|(reason, id, account)| self.stop_lane(id, (reason, account), now));
        for Settlement { id, change, .. } in settlements {
            if let Change::Hold { behind } = change {
                settled.held += usize::from(self.hold(*id, *behind));
            }
        }
        settled.releasing =
            resumed.into_iter().filter(|(id, most)| self.resume_lane_above(*id, *most)).count();
        settled.releasing += self.split_and_step(settlements);
        Some(settled)
    }

    /// Returns the number of splits that take steps.
    fn split_and_step(&mut self, settlements: &[Settlement]) -> usize {
        let mut releasing = 0;
        for Settlement { id, change, .. } in settlements {
            if let Change::Split { handlers } = change {
                releasing += usize::from(self.split_stop(*id, handlers));
            }
        }
        for Settlement { id, change, .. } in settlements {
            match change {
                Change::Release { records } => self.release_step(*id, *records),
                Change::CompleteAndRelease => self.release_step(*id, RETURNED_FIRST),
                _ => {}
            }
        }
        releasing
    }

    /// Deletes, archives or keeps a completed record.
    pub(super) fn complete(
        &mut self,
        id: RecordId,
        failures: u32,
        completed: Completed,
        now: Instant,
    ) -> bool {
        if !self.is_open(id, failures) {
            return false;
        }
        match completed {
            Completed::Keep => self.records.change(id, |row| {
                row.status = Status::Completed;
                row.completed = Some(now);
                row.next_attempt = None;
            }),
            Completed::Delete => self.records.remove(id).is_some(),
            Completed::Archive => match self.records.remove(id) {
                Some(row) => self.archive.insert(id, (row, now)).is_none(),
                None => false,
            },
        }
    }

    /// The comparison of every outcome: no other write has counted an attempt or ended the record.
    pub(super) fn is_open(&self, id: RecordId, failures: u32) -> bool {
        self.records.get(id).is_some_and(|row| row.is_open() && row.attempts == failures)
    }

    pub(super) fn delay(&mut self, id: RecordId, failures: u32, delay: &Delay, now: Instant) -> bool {
        let is_written = self.is_open(id, failures)
            && self.records.change(id, |row| {
                row.last_error.take_if(|stored| stage::decode(stored) == Wait::NoHandler);
                row.status = Status::Delayed;
                row.attempts += u32::from(delay.counted);
                row.last_error =
                    Some(stage::encode(delay).map(Into::into).or(row.last_error.take()).unwrap_or_default());
                row.failing_since = row.failing_since.or(delay.is_failure().then_some(now));
                row.next_attempt = now.checked_add(delay.duration).into_iter().chain(row.expires).min();
            });
        if is_written && !delay.held_for.is_zero() {
            self.records.backdate_failing(id, delay.held_for, now);
        }
        is_written
    }

    fn recall(&mut self, id: RecordId) {
        if self.records.get(id).is_some_and(|row| row.wait() == Some(Wait::NoHandler)) {
            self.records.change(id, |row| (row.status, row.next_attempt) = (Status::Pending, None));
        }
    }

    pub(super) fn fail(&mut self, id: RecordId, failures: u32, counted: bool, error: &str) -> bool {
        self.is_open(id, failures)
            && self.records.change(id, |row| {
                row.status = Status::Failed;
                row.attempts += u32::from(counted);
                row.last_error = Some(stage::escape(error).into());
                row.next_attempt = None;
            })
    }

    /// Holds a record, unless its lane was released meanwhile.
    fn hold(&mut self, id: RecordId, behind: RecordId) -> bool {
        let lane = self.records.get(id).map(super::rows::Row::lane);
        let standing =
            self.lanes.get(&behind).filter(|stop| lane.is_some_and(|lane| lane.key == stop.lane.key));
        let takes = standing.is_some_and(|row| row.reason != StopReason::Releasing || id > row.released_to);
        if !takes || !self.set_aside(id) {
            return false;
        }
        if let Some(stopped) = self.lanes.get_mut(&behind) {
            stopped.held += 1;
        }
        self.share_stop(id, behind);
        true
    }

    fn set_aside(&mut self, id: RecordId) -> bool {
        let open = self.records.get(id).is_some_and(super::rows::Row::is_open);
        open && self.records.change(id, |row| {
            row.status = Status::Held;
            row.next_attempt = None;
        })
    }
}

/// The reason for which the change stops its lane, or `None`.
fn reason(change: &Change) -> Option<StopReason> {
    match change {
        Change::Delay { stop: true, .. } => Some(StopReason::Retrying),
        Change::Fail { lane: OnFailure::Block, .. } => Some(StopReason::Blocked),
        Change::Unroutable => Some(StopReason::Unroutable),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use uuid::Uuid;

    use super::*;
    use crate::{
        model::{
            instance::InstanceId,
            record::{Due, NewRecord},
        },
        partition::Partition,
        store::memory::rows::Row,
    };

    /// Pending records of one key, with ids from 1 on, and a fence row.
    fn with_records(count: i64) -> (Outbox, FenceRow) {
        let mut outbox = Outbox::new(1, false);
        let fence = FenceRow::of_settler(InstanceId::generate(), outbox.server());
        outbox.fences.insert((fence.instance, fence.slot), 0);
        let new = NewRecord {
            event_id: Uuid::nil(),
            partition: Partition::of("a"),
            key: "a".to_owned(),
            handler: "h".into(),
            record_type: "t".into(),
            content_type: "application/json".into(),
            payload: Vec::new(),
            headers: Default::default(),
            due: Due::Now,
            deadline: None,
            dedup_key: None,
        };
        for id in 1..=count {
            outbox.records.insert(id, Row::pending(new.clone(), Instant::now()));
        }
        (outbox, fence)
    }

    fn retry() -> Change {
        Change::Delay { delay: Delay::retry(Duration::from_secs(1), String::new(), true), stop: true }
    }

    fn fail() -> Change {
        Change::Fail { error: String::new(), lane: OnFailure::Block, counted: true }
    }

    /// Settles, and moves the fence row on.
    fn settle(outbox: &mut Outbox, fence: &mut FenceRow, changes: Vec<(RecordId, u32, Change)>) -> Settled {
        let settlements: Vec<Settlement> = changes
            .into_iter()
            .map(|(id, failures, change)| Settlement { id, event: None, failures, change })
            .collect();
        let settled = outbox.settle(*fence, &settlements, Completed::Delete, Instant::now()).unwrap();
        *fence = fence.moved();
        settled
    }

    fn rows(outbox: &Outbox) -> Vec<(RecordId, Status, u32)> {
        outbox.records.all().map(|(id, row)| (id, row.status, row.attempts)).collect()
    }

    #[test]
    fn without_its_fence_row_nothing_is_written() {
        let (mut outbox, fence) = with_records(2);
        let before = rows(&outbox);
        for change in [Change::Complete, retry(), fail(), Change::Unroutable] {
            let settlement = Settlement { id: 1, event: None, failures: 0, change };
            for fence in [fence.moved(), FenceRow { slot: 7, ..fence }] {
                let refused = outbox.settle(
                    fence,
                    std::slice::from_ref(&settlement),
                    Completed::Delete,
                    Instant::now(),
                );
                assert!(refused.is_none(), "{:?}", settlement.change);
                assert_eq!(rows(&outbox), before);
            }
        }
    }

    #[test]
    fn an_outcome_is_written_to_a_record_as_it_was_fetched_and_to_no_other() {
        let (mut outbox, mut fence) = with_records(3);
        let first = vec![(1, 0, Change::Complete), (2, 0, fail()), (3, 1, retry())];
        assert_eq!(settle(&mut outbox, &mut fence, first).applied, 2, "the third has never failed");
        let after = vec![(2, Status::Failed, 1), (3, Status::Pending, 0)];
        assert_eq!(rows(&outbox), after);
        let late = vec![(1, 0, retry()), (2, 1, retry()), (2, 0, Change::Complete), (3, 2, Change::Complete)];
        assert_eq!(settle(&mut outbox, &mut fence, late).applied, 0);
        assert_eq!(rows(&outbox), after);
    }

    /// If a lane goes on, the records held behind its first one are pending again, at once unless they are
    /// many.
    #[test]
    fn much_that_is_held_returns_in_steps() {
        for (held, at_once) in [(1_000, true), (1_001, false)] {
            let (mut outbox, mut fence) = with_records(held + 1);
            let holds = (2..=held + 1).map(|id| (id, 0, Change::Hold { behind: 1 }));
            let stop = std::iter::once((1, 0, retry())).chain(holds).collect();
            assert_eq!(settle(&mut outbox, &mut fence, stop).held as i64, held);
            let goes_on = settle(&mut outbox, &mut fence, vec![(1, 1, Change::CompleteAndResume)]);
            assert_eq!(goes_on.releasing, usize::from(!at_once));
            let pending = rows(&outbox).iter().filter(|(_, status, _)| *status == Status::Pending).count();
            assert_eq!(pending as i64, if at_once { held } else { 0 });
        }
    }
}
