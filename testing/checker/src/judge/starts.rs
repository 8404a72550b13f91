//! The start of a call by the owner: order, attempts, timing.

use std::sync::Arc;

use super::{
    Judge,
    line::{Line, violation},
    names::Name,
    records::{Record, State},
};
use crate::{CallKind, Called, End, Invariant, Status, Violation, What};

/// A shared transaction has at most 1,000 calls, so a failing one is alone after this many bisections.
const MOST_BISECTIONS: u32 = 10;

impl Judge {
    pub(super) fn judge_start(
        &mut self,
        id: i64,
        called: &Called,
        (call, instance, kind): (u64, Name, CallKind),
        line: &Line,
    ) -> Result<(), Violation> {
        let Some(record) = self.records.get(id) else { return Ok(()) };
        let passed = self.judge_order(record, call, called, line)?;
        self.judge_repeat(record, called, line)?;
        if kind != CallKind::Fallback && record.generation == called.generation {
            self.judge_rerun(record, line)?;
        }
        self.judge_attempt(record, called, (instance, kind), line)?;
        let timed = self.judge_timing(record, called.attempt, kind, line)?;
        let earlier = self.lanes.get(record.lane).into_iter().flat_map(|lane| lane.waiting.range(..id).rev());
        let follows_in_call =
            earlier.filter_map(|id| self.records.get(*id)).any(|other| other.call == Some(call));
        let is_uncounted = self.repeats_uncounted(record, called, (instance, kind));
        let new = record.state == State::New;
        let again = matches!(record.state, State::Done | State::Redo);
        self.count(if new { Invariant::FirstAttempts } else { Invariant::StopOnFailure });
        if timed {
            self.count(Invariant::RetryTiming);
        }
        if again {
            self.count(Invariant::Replays);
        }
        self.count(Invariant::Attempts);
        self.count(Invariant::Place);
        for id in passed {
            if let Some(passed) = self.records.get_mut(id) {
                passed.overtaken = Some(Arc::clone(line));
            }
        }
        let Some(record) = self.records.get_mut(id) else { return Ok(()) };
        (record.overtaken, record.follows_in_call) = (None, follows_in_call);
        let (retry, repeat) =
            (record.state == State::Failed, matches!(record.state, State::Done | State::Redo));
        let grouped = self.groups.contains_key(&record.handler);
        let enters = record.delayed || record.state == State::Done;
        record.bisections = if is_uncounted { record.bisections + 1 } else { 0 };
        record.delayed = false;
        record.state = State::Running;
        (record.call, record.instance) = (Some(call), instance);
        (record.generation, record.attempt) = (called.generation, called.attempt);
        record.began = Some(Arc::clone(line));
        record.turned_back = false;
        let record = enters.then(|| record.clone());
        if let Some(record) = record {
            self.enter_lane(&record);
        }
        if retry {
            self.reach("retry");
        }
        if retry && grouped {
            self.reach("retry in a group");
        }
        if repeat {
            self.reach("repeat");
        }
        let lane = self.lane_of(called);
        self.watch_lane(lane);
        Ok(())
    }

    /// Judges that all earlier records have come first. Returns the records that have failed and must have
    /// failed for good, because the lane goes on.
    fn judge_order(
        &self,
        record: &Record,
        call: u64,
        called: &Called,
        line: &Line,
    ) -> Result<Vec<i64>, Violation> {
        let generation = called.generation;
        if record.status == Status::Failed && !record.exempt {
            let text = format!("record {} has failed for good and is called again", record.number());
            return Err(violation(Invariant::StopOnFailure, text, [record.changed.as_ref(), Some(line)]));
        }
        let mut passed = Vec::new();
        for id in &self.older_records(record) {
            let Some(first) = self.records.get(*id) else { continue };
            let same_call = first.state == State::Running && first.call == Some(call);
            if same_call || first.exempt || self.is_passed(first) || !self.precedes(first, record) {
                continue;
            }
            // A record need not wait for an older one that is due after it, but two records never run at the same time.
            let may_be_due_later = first.later && !self.writers.is_due_first(&first.event, &record.event);
            if may_be_due_later && !self.is_under_way(first, generation) {
                self.judge_place(first, called, line)?;
                continue;
            }
            // That one came due later, and its failure has rolled back their shared transaction, which is repeated in parts.
            let is_rolled_back = first.state == State::Failed
                && (first.status == Status::Held
                    || first.changed.as_ref().map(|it| it.position)
                        < first.ended.as_ref().map(|it| it.position));
            if may_be_due_later
                && is_rolled_back
                && self.expect.shared_transactions.contains(self.names.text(record.handler))
            {
                continue;
            }
            // It may have expired, which shows only once that is durable. A call of a former owner does not prevent that.
            let is_running = first.state == State::Running && first.generation == generation;
            if first.expires && !is_running && self.passes_failed.contains(&first.handler) {
                continue;
            }
            // In a group, a plain call may follow a rejected commit before that failure is durable.
            let refused = first.state == State::Interrupted && first.end == Some(End::Refused);
            if (first.state == State::Failed || refused) && self.passes_failed.contains(&first.handler) {
                passed.push(*id);
                continue;
            }
            let (invariant, why) = match first.state {
                State::New => (Invariant::FirstAttempts, "was never called"),
                State::Running | State::Interrupted if first.generation != generation => {
                    (Invariant::Replays, "has no end of the owner before")
                }
                State::Running => (Invariant::StopOnFailure, "is being called"),
                State::Interrupted => (Invariant::StopOnFailure, "was cut off"),
                State::Failed => (Invariant::StopOnFailure, "has failed"),
                State::Done | State::Redo => (Invariant::Replays, "has no durable end"),
            };
            let text =
                format!("record {} is called while {} of its lane {why}", record.number(), first.number());
            let shown = first.lines().into_iter().chain(self.writers.lines(&first.event));
            let shown = shown.chain(self.writers.lines(&record.event)).chain([Some(line)]);
            return Err(violation(invariant, text, shown));
        }
        Ok(passed)
    }

    /// Judges a call that passes a delayed record whose failure is not stored.
    fn judge_place(&self, first: &Record, called: &Called, line: &Line) -> Result<(), Violation> {
        let began = first.began.as_ref().map_or(0, |began| began.event.at);
        // A failed transaction may be repeated in parts before anything is stored.
        let owes_stop = first.state == State::Failed
            && self.has_rows()
            && self.expect.repeats != crate::Repeats::Any
            && !self.expect.shared_transactions.contains(self.names.text(first.handler))
            && !self.passes_failed.contains(&first.handler);
        if !owes_stop || self.may_be_lost(first, called) || self.has_lapsed(first.instance, began) {
            return Ok(());
        }
        let text = format!(
            "record {} has failed, and is passed because its owner has stored no stop",
            first.number()
        );
        Err(violation(Invariant::Place, text, first.lines().into_iter().chain([Some(line)])))
    }

    /// The unfinished records of the lane that this one may have to wait for, in id order.
    fn older_records(&self, record: &Record) -> Vec<i64> {
        let waiting =
            self.lanes.get(record.lane).into_iter().flat_map(|lane| lane.waiting.range(..record.id));
        let mut older = Vec::from_iter(waiting.copied());
        if record.later {
            let delayed = self.records.iter().filter(|other| other.delayed && other.lane == record.lane);
            older.extend(delayed.map(|other| other.id).filter(|id| *id < record.id));
            older.sort_unstable();
        }
        older
    }

    /// Whether the lane waits at this record, which is being called or has failed. A failure that is not
    /// durable is lost with the lease.
    fn is_under_way(&self, record: &Record, generation: i64) -> bool {
        let durable = record.changed.is_some() && matches!(record.status, Status::Delayed | Status::Failed);
        let ended = record.ended.as_ref().map_or(0, |ended| ended.event.at);
        match record.state {
            State::Running => record.generation == generation,
            State::Interrupted if record.end == Some(End::Refused) => durable,
            State::Failed => {
                durable || record.generation == generation && !self.has_lapsed(record.instance, ended)
            }
            _ => false,
        }
    }

    /// Whether the lane goes on without this record.
    pub(super) fn is_passed(&self, record: &Record) -> bool {
        let handler = record.handler;
        let failed = record.status == Status::Failed && self.passes_failed.contains(&handler);
        failed || self.passes_failures.contains(&handler) && self.has_failed(record)
    }

    /// Whether a call of the record has failed since the last repair by a person.
    fn has_failed(&self, record: &Record) -> bool {
        record.state == State::Failed || record.failures + record.unavailable > 0
    }

    /// Judges that a call whose effects may have committed runs again only after a fault or an operator's retry.
    fn judge_rerun(&self, record: &Record, line: &Line) -> Result<(), Violation> {
        let began = record.began.as_ref().map_or(0, |began| began.event.at);
        let is_undisturbed = self.faults.is_calm_since(began) && !self.has_lapsed(record.instance, began);
        if record.end != Some(End::Refused) || record.failures == 0 || !is_undisturbed {
            return Ok(());
        }
        let text =
            format!("record {} is called again, although its effects may have committed", record.number());
        Err(violation(Invariant::Effects, text, [record.began.as_ref(), record.ended.as_ref(), Some(line)]))
    }

    fn judge_attempt(
        &self,
        record: &Record,
        called: &Called,
        (instance, kind): (Name, CallKind),
        line: &Line,
    ) -> Result<(), Violation> {
        let attempt = called.attempt;
        let failures = self.failures(record);
        // A record that has failed before gets a transaction of its own.
        let may_have_shared = self.expect.shared_transactions.contains(&called.handler)
            && attempt == 1
            && record.bisections < MOST_BISECTIONS;
        if (1..=failures + 1).contains(&attempt)
            && (may_have_shared || !self.repeats_uncounted(record, called, (instance, kind)))
        {
            return Ok(());
        }
        let text = format!("record {} is in attempt {attempt} after {failures} failures", record.number());
        Err(violation(Invariant::Attempts, text, [record.began.as_ref(), record.ended.as_ref(), Some(line)]))
    }

    fn repeats_uncounted(
        &self,
        record: &Record,
        called: &Called,
        (instance, kind): (Name, CallKind),
    ) -> bool {
        called.attempt == record.attempt
            && kind != CallKind::Fallback
            && self.must_count(record, called, instance)
            && !self.may_have_skipped_fallback(record)
    }

    /// A fallback does not delay the handover of any partition of its batch, and does not start under an expired
    /// claim. The attempt is then repeated.
    fn may_have_skipped_fallback(&self, record: &Record) -> bool {
        let Some(What::CallBegan { records, .. }) = record.began.as_ref().map(|line| &line.event.what) else {
            return false;
        };
        let handler = self.names.text(record.handler);
        let has_retry_left = self
            .expect
            .backoff
            .get(handler)
            .is_some_and(|pauses| record.attempt as usize <= pauses.least.len());
        let is_handed_over = || records.iter().any(|other| !self.still_owns(other, record.instance));
        let has_expired = || {
            record.ended.as_ref().is_some_and(|end| self.has_lapsed_by_fault(record.instance, end.event.at))
        };
        self.expect.fallbacks.contains(handler)
            && (record.end == Some(End::Permanent) || !has_retry_left)
            && (self.expect.ownership && is_handed_over() || self.expect.claimed && has_expired())
    }

    /// Whether the last call of a record has failed under the same owner, who has met no fault since.
    fn must_count(&self, record: &Record, called: &Called, instance: Name) -> bool {
        let counts = matches!(record.end, Some(End::Failed | End::Permanent | End::Panicked | End::TimedOut));
        let same = match self.expect.claimed {
            true => record.generation + 1 == called.generation && self.claims.is_handed_over(called.id),
            false => record.instance == instance && record.generation == called.generation,
        };
        // As the guarantees say, only a permanent failure counts after a stall during the call.
        let since = if record.end == Some(End::Permanent) { &record.ended } else { &record.began };
        let Some(since) = since.as_ref().map(|line| line.event.at) else { return false };
        self.has_rows()
            && counts
            && (!record.was_suspended || record.end == Some(End::Permanent))
            && !self.expect.breakers.contains(&called.handler)
            && same
            && record.state == State::Failed
            && self.faults.is_calm_since(since)
            && !self.has_lapsed(instance, since)
    }

    /// The number of attempts that may have been counted.
    pub(super) fn failures(&self, record: &Record) -> u32 {
        let unavailable = if self.expect.unavailable_counts { record.unavailable } else { 0 };
        record.failures + unavailable
    }

    /// Judges that a retry comes after its backoff. Returns whether the call is a retry.
    fn judge_timing(
        &self,
        record: &Record,
        attempt: u32,
        kind: CallKind,
        line: &Line,
    ) -> Result<bool, Violation> {
        let again = matches!(record.end, Some(End::Failed | End::Panicked | End::TimedOut))
            && record.state == State::Failed
            && attempt == record.attempt + 1
            && !record.turned_back
            && kind != CallKind::Fallback;
        let backoff = self.expect.backoff.get(self.names.text(record.handler));
        let (Some(backoff), Some(ended), true) = (backoff, &record.ended, again) else { return Ok(false) };
        let nth = |pauses: &[u64]| pauses.get(record.attempt as usize - 1).or(pauses.last()).copied();
        let pause = line.event.at.saturating_sub(ended.event.at);
        let early = record.repaired_at.is_none_or(|at| at < ended.event.at)
            && nth(&backoff.least).is_some_and(|least| pause < least);
        let calm = self.waits.since.is_some_and(|since| since <= ended.event.at);
        let late = calm && nth(&backoff.most).is_some_and(|most| pause > most);
        if early || late {
            let text = format!("record {} is tried again after {pause} ns", record.number());
            let shown = [record.began.as_ref(), Some(ended), Some(line)];
            return Err(violation(Invariant::RetryTiming, text, shown));
        }
        Ok(true)
    }
}
