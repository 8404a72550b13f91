//! What an outage of a handler's target costs the records behind a circuit breaker.

use std::{collections::HashMap, sync::Arc};

use uuid::Uuid;

use super::{
    Judge,
    line::{Line, violation},
};
use crate::{CallKind, Called, End, Invariant, Status, Violation, What};

/// The failures of the records of handlers with a breaker. Calls of former owners are among them.
#[derive(Debug, Default)]
pub(super) struct Outages {
    /// The beginning of each open call, and the outage that each of its records has met.
    calls: HashMap<u64, (Line, HashMap<i64, u64>)>,
    /// By id and event, because a failover can give an id out again.
    records: HashMap<(i64, Uuid), Failures>,
}

#[derive(Debug, Default)]
struct Failures {
    /// The outage that caused the first failure, if one did.
    first: Option<u64>,
    /// Whether there was a failure with another cause than the first.
    has_other_causes: bool,
    /// The failure whose outcome is yet to be written, if an outage caused it.
    unwritten: Option<(u64, Line)>,
    /// The last outage that has cost an attempt, and the line of that write.
    charged: Option<(u64, Line)>,
    /// When an operator last retried the record itself, as opposed to the one that it was held behind.
    retried_at: Option<u64>,
}

impl Failures {
    /// Whether the record has failed only in one outage, in which its last call failed too.
    fn is_innocent(&self) -> bool {
        self.unwritten.is_some() && !self.has_other_causes
    }
}

impl Judge {
    /// Whether the record was scheduled, or last retried by an operator, at least `max_unavailable` ago.
    pub(super) fn may_be_overdue(&self, id: i64, line: &Line) -> bool {
        let since = self.records.get(id).and_then(|record| {
            let retried_at = self.outages.records.get(&(id, record.event)).and_then(|of| of.retried_at);
            retried_at.or(self.writers.events.get(&record.event).map(|it| it.line.event.at))
        });
        since.zip(self.expect.max_unavailable).is_some_and(|(since, limit)| line.event.at >= since + limit)
    }

    /// Takes each event before the rest of the judge does.
    pub(super) fn judge_outages(&mut self, line: &Line) -> Result<(), Violation> {
        match &line.event.what {
            _ if self.expect.breakers.is_empty() => {}
            What::CallBegan { kind: CallKind::Fallback, records, .. } => {
                return records.iter().try_for_each(|called| self.judge_fallback(called, line));
            }
            What::CallBegan { call, .. } => {
                self.outages.calls.insert(*call, (Arc::clone(line), HashMap::new()));
            }
            What::MetOutage { call, id, outage } => {
                if let Some((_, met)) = self.outages.calls.get_mut(call) {
                    met.insert(*id, *outage);
                }
            }
            What::CallEnded { call, ends } => self.note_failures(*call, ends, line),
            What::Changed { id, status, attempts, .. } => {
                return self.judge_cost(*id, *status, *attempts, line);
            }
            // The new server may have lost the attempt that was counted.
            What::FailedOver { .. } => self.outages.records.values_mut().for_each(|of| of.charged = None),
            _ => {}
        }
        Ok(())
    }

    fn note_failures(&mut self, call: u64, ends: &[End], line: &Line) {
        let Some((began, met)) = self.outages.calls.remove(&call) else { return };
        let What::CallBegan { records, .. } = &began.event.what else { return };
        for (called, end) in records.iter().zip(ends) {
            if matches!(end, End::Ok | End::Dropped) || !self.expect.breakers.contains(&called.handler) {
                continue;
            }
            let cause = met.get(&called.id).copied().filter(|_| *end != End::Refused);
            // A failover can bring back a completed record, whose earlier failures are forgotten here.
            let has_other_causes = self.records.get(called.id).is_some_and(|record| record.attempts > 0);
            let first = || Failures { first: cause, has_other_causes, ..Failures::default() };
            let failures = self.outages.records.entry((called.id, called.event)).or_insert_with(first);
            failures.has_other_causes |= cause.is_none() || cause != failures.first;
            failures.unwritten = cause.map(|outage| (outage, Arc::clone(line)));
        }
    }

    fn judge_fallback(&mut self, called: &Called, line: &Line) -> Result<(), Violation> {
        // A record also reaches its fallback by expiring, which the history does not show.
        let may_expire = self.records.get(called.id).is_none_or(|record| record.expires);
        match self.outages.records.get(&(called.id, called.event)) {
            Some(failures)
                if failures.is_innocent() && !may_expire && !self.may_be_overdue(called.id, line) =>
            {
                let text = format!("an outage alone has sent record {} to its fallback", called.id);
                Err(violation(
                    Invariant::Outage,
                    text,
                    [failures.unwritten.as_ref().map(|of| &of.1), Some(line)],
                ))
            }
            _ => Ok(()),
        }
    }

    fn judge_cost(&mut self, id: i64, status: Status, attempts: u32, line: &Line) -> Result<(), Violation> {
        let Some(record) = self.records.get(id) else { return Ok(()) };
        let (key, before) = ((id, record.event), record.attempts);
        let may_be_overdue = self.may_be_overdue(id, line);
        // Crashes count an attempt of their own when they fail a record.
        let is_of_crashes = status == Status::Failed && record.crashes > 0;
        if matches!(status, Status::Completed | Status::Gone) {
            self.outages.records.remove(&key);
        }
        let Some(failures) = self.outages.records.get_mut(&key) else { return Ok(()) };
        if attempts < before {
            // An operator's retry starts the count anew.
            (failures.charged, failures.retried_at) = (None, Some(line.event.at));
        }
        let is_innocent = failures.is_innocent();
        let is_outcome = matches!(status, Status::Delayed | Status::Failed) && !is_of_crashes;
        let Some((outage, failure)) = failures.unwritten.take_if(|_| is_outcome) else { return Ok(()) };
        let earlier =
            (attempts > before).then(|| failures.charged.replace((outage, Arc::clone(line)))).flatten();
        self.count(Invariant::Outage);
        if may_be_overdue {
            if status == Status::Failed && is_innocent {
                self.reach("failed after max_unavailable");
            }
            return Ok(());
        }
        if let Some((_, earlier)) = earlier.filter(|(charged, _)| *charged == outage) {
            let text = format!("outage {outage} has cost record {id} a second attempt");
            return Err(violation(Invariant::Outage, text, [Some(&earlier), Some(&failure), Some(line)]));
        }
        if status == Status::Failed && attempts > before && is_innocent {
            let text = format!("outage {outage} has failed record {id}, which had not failed before it");
            return Err(violation(Invariant::Outage, text, [Some(&failure), Some(line)]));
        }
        Ok(())
    }
}
