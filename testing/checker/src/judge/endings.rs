//! Every wait ends, whatever restarts happen: a handler with waiting records keeps being called, if only by probes, and each
//! failure of a record that has been failing for `max_unavailable` counts.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use super::{
    Judge,
    line::{Line, violation},
    records::State,
};
use crate::{CallKind, End, Invariant, Status, Violation, What};

#[derive(Debug, Default)]
pub(super) struct Endings {
    /// The records that are first in their keys, each with the later of that event and the last call of its handler.
    waiting: BTreeMap<i64, Line>,
    handlers: HashMap<i64, String>,
    calls: HashMap<u64, Line>,
    /// The beginning of a record's failed call whose outcome is yet to be stored, with its attempt and generation.
    unwritten: HashMap<i64, (Line, u32, i64)>,
    /// The write of each record's first failure.
    failing_since: HashMap<i64, Line>,
}

impl Endings {
    fn judge_counting(&mut self, line: &Line, limit: u64) -> Result<(), Violation> {
        match &line.event.what {
            What::CallBegan { call, kind, records, .. } => {
                records.iter().for_each(|called| drop(self.unwritten.remove(&called.id)));
                // A fallback has a wait of its own.
                self.calls.extend((*kind != CallKind::Fallback).then(|| (*call, Arc::clone(line))));
            }
            What::CallEnded { call, ends } => {
                let Some(began) = self.calls.remove(call) else { return Ok(()) };
                let What::CallBegan { records, .. } = &began.event.what else { return Ok(()) };
                let failed =
                    records.iter().zip(ends).filter(|(_, end)| !matches!(end, End::Ok | End::Dropped));
                self.unwritten.extend(
                    failed.map(|(called, _)| {
                        (called.id, (Arc::clone(&began), called.attempt, called.generation))
                    }),
                );
            }
            What::Changed { id, status: Status::Delayed, attempts, by: Some(_) } => {
                let Some((began, attempt, _)) = self.unwritten.remove(id) else { return Ok(()) };
                let first = &*self.failing_since.entry(*id).or_insert_with(|| Arc::clone(line));
                if began.event.at > first.event.at + limit && *attempts < attempt {
                    let text =
                        format!("record {id} has been failing for {limit} ns, but no attempt has counted");
                    return Err(violation(Invariant::Outage, text, [Some(first), Some(&began), Some(line)]));
                }
            }
            // A new claim changes the row too, but is not the outcome of a call under an earlier one.
            What::RecordClaimed { id, token, .. }
                if self.unwritten.get(id).is_some_and(|(.., generation)| generation != token) =>
            {
                self.unwritten.remove(id);
            }
            What::Retried { id } => drop(self.failing_since.remove(id)),
            What::Changed { id, status, .. } => {
                self.unwritten.remove(id);
                if matches!(status, Status::Failed | Status::Completed | Status::Gone) {
                    self.failing_since.remove(id);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Judge {
    /// Each instance times the silence of a crashed one on its own clock. Once an instance has left, the records of the crashed
    /// one therefore wait from the join of the oldest that remains.
    fn restart_takeover(&mut self, left: &Line) {
        let has_crashed = |instance| self.calls.crashes.contains_key(&instance);
        let observers = self.members.live().filter(|(instance, _)| !has_crashed(*instance));
        let joins = observers.filter_map(|(instance, _)| self.members.end(instance));
        let oldest = joins.min_by_key(|joined| joined.position).unwrap_or(left);
        for (id, since) in &mut self.endings.waiting {
            let claim = self.records.get(*id).and_then(|record| self.ownership.get(record.partition?));
            let awaits_takeover =
                claim.is_some_and(|claim| claim.released.is_none() && has_crashed(claim.instance));
            if awaits_takeover && since.position < oldest.position {
                *since = Arc::clone(oldest);
            }
        }
    }

    /// Takes each event after the rest of the judge has.
    pub(super) fn judge_endings(&mut self, line: &Line) -> Result<(), Violation> {
        self.expect.counts_after.map_or(Ok(()), |limit| self.endings.judge_counting(line, limit))?;
        let Some(limit) = self.expect.called_within else { return Ok(()) };
        if matches!(line.event.what, What::Left { .. }) {
            self.restart_takeover(line);
        }
        let Endings { waiting, handlers, .. } = &mut self.endings;
        if let Some((id, since)) = waiting.iter().find(|(_, since)| line.event.at > since.event.at + limit) {
            let text =
                format!("record {id} is first in its key, and its handler has had no call for {limit} ns");
            return Err(violation(Invariant::Outage, text, [Some(since), Some(line)]));
        }
        match &line.event.what {
            What::Stored { id, handler, .. } => drop(handlers.insert(*id, handler.clone())),
            What::CallBegan { records, .. } => waiting
                .iter_mut()
                .filter(|(id, _)| handlers.get(id) == records.first().map(|called| &called.handler))
                .for_each(|(_, since)| *since = Arc::clone(line)),
            _ => {}
        }
        let (What::Stored { id, status, .. } | What::Changed { id, status, .. }) = line.event.what else {
            return Ok(());
        };
        let record = self.records.get(id).filter(|_| matches!(status, Status::Pending | Status::Delayed));
        // A record with a lower id can commit, or be retried, later.
        let lane = record.and_then(|record| self.lanes.get(record.lane));
        for other in
            lane.into_iter().flat_map(|lane| lane.open.range(id + 1..)).chain(record.is_none().then_some(&id))
        {
            waiting.remove(other);
        }
        let is_first = lane.is_some_and(|lane| lane.open.first() == Some(&id));
        let is_due = status == Status::Pending || record.is_some_and(|record| record.state != State::New);
        if is_first && is_due && !waiting.contains_key(&id) {
            waiting.insert(id, Arc::clone(line));
            self.count(Invariant::Outage);
        }
        Ok(())
    }
}
