//! Every wait ends: a record that is first in its key ends or fails permanently in time, whatever restarts happen.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use super::{
    Judge,
    line::{Line, violation},
    queues::Queues,
    records::State,
};
use crate::{Invariant, Status, Violation, What};

/// The records whose time runs.
#[derive(Debug, Default)]
pub(super) struct Endings {
    since: HashMap<i64, u64>,
    queues: Queues,
    /// The event that has started the time of each, oldest first.
    oldest: BTreeMap<(u64, i64), Line>,
}

impl Judge {
    /// Takes each event after the rest of the judge has.
    pub(super) fn judge_endings(&mut self, line: &Line) -> Result<(), Violation> {
        let Some(limit) = self.expect.ends_within else { return Ok(()) };
        let (Endings { oldest, queues, .. }, now) = (&mut self.endings, line.event.at);
        queues.take(&line.event, &self.expect.call_intervals);
        let mut late = oldest.iter().take_while(|((since, _), _)| now > since + limit);
        if let Some(((_, id), began)) = late.find(|((since, id), _)| now > since + limit + queues.waited(*id))
        {
            let text = format!("record {id} is first in its key, and has not ended within {limit} ns");
            let changed = self.records.get(*id).and_then(|record| record.changed.as_ref());
            return Err(violation(Invariant::Outage, text, [Some(began), changed, Some(line)]));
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
            if let Some(since) = self.endings.since.remove(other) {
                self.endings.oldest.remove(&(since, *other));
                self.endings.queues.leave(*other);
            }
        }
        let is_first = lane.is_some_and(|lane| lane.open.first() == Some(&id));
        let is_due = status == Status::Pending || record.is_some_and(|record| record.state != State::New);
        if is_first && is_due && !self.endings.since.contains_key(&id) {
            self.endings.since.insert(id, line.event.at);
            self.endings.queues.enter(id, now);
            self.endings.oldest.insert((line.event.at, id), Arc::clone(line));
            self.count(Invariant::Outage);
        }
        Ok(())
    }
}
