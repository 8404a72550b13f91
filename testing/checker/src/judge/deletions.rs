//! Erasures and discards. They change no row and repeat no call of another key, and evict no healthy worker. Calls of the
//! deleted records stop in time.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use super::{
    Judge,
    line::{Line, violation},
    names::Name,
    records::{Record, State},
};
use crate::{CallKind, Called, Invariant, Status, Violation, What};

#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// The start of the last operation, and its end.
    last: Option<Line>,
    ended_at: Option<u64>,
    /// Deleted records that a worker may have read.
    deleted: HashMap<i64, Deleted>,
    /// Instances that have made a call. The history may not name the faults of others.
    callers: HashSet<Name>,
}

#[derive(Debug)]
struct Deleted {
    /// `None` for an erasure, after whose return no call may start.
    discarded_at: Option<u64>,
    was_called: bool,
    was_ungrouped: bool,
}

impl Deletions {
    /// The key of the operation in progress, and whether it is erased.
    pub(super) fn current(&self) -> Option<(&str, bool)> {
        match &self.last.as_ref().filter(|_| self.ended_at.is_none())?.event.what {
            What::Deleting { key, erases } => Some((key, *erases)),
            _ => None,
        }
    }

    /// An operator has deleted this record.
    pub(super) fn note(&mut self, record: &Record, at: u64) {
        let is_erased = self.current().is_some_and(|(_, erases)| erases);
        if is_erased || record.status == Status::Delayed {
            let (discarded_at, was_ungrouped) = ((!is_erased).then_some(at), record.ungrouped);
            self.deleted.insert(record.id, Deleted { discarded_at, was_called: false, was_ungrouped });
        }
    }

    /// Whether this record was deleted before its key had adopted a new group.
    pub(super) fn was_ungrouped(&self, called: &Called) -> bool {
        self.deleted.get(&called.id).is_some_and(|record| record.was_ungrouped)
    }
}

impl Judge {
    pub(super) fn judge_deletions(&mut self, line: &Line) -> Result<(), Violation> {
        let (at, current) = (line.event.at, self.deletions.current());
        if current.is_some_and(|(_, erases)| erases) {
            // The owner releases the key's partition.
            self.shares_interrupted(at);
        }
        let broken = match (&line.event.what, self.deletions.current()) {
            (What::Deleting { key, erases }, _) => {
                (self.deletions.last, self.deletions.ended_at) = (Some(Arc::clone(line)), None);
                if *erases {
                    self.dedup.erase(key);
                }
                None
            }
            (What::Deleted, _) => {
                self.deletions.ended_at = Some(at);
                self.deletions.deleted.retain(|_, record| record.discarded_at.is_some());
                None
            }
            (What::Discarded { id } | What::Retried { id }, Some((key, _))) => {
                let is_other = self.records.get(*id).and_then(|record| record.stored.as_ref()).is_some_and(
                    |stored| matches!(&stored.event.what, What::Stored { key: own, .. } if own != key),
                );
                is_other.then(|| (Invariant::AtLeastOnce, format!("changes record {id} of another key")))
            }
            (What::Evicted { instance }, Some(_)) => {
                let name = self.names.of(instance);
                self.is_healthy(name).then(|| (Invariant::OneOwner, "evicts a healthy instance".to_owned()))
            }
            (What::CallBegan { instance, records, .. }, _) => {
                let name = self.names.of(instance);
                self.deletions.callers.insert(name);
                let repeated = records.iter().find(|called| self.is_repeated_by_deletion(called));
                repeated
                    .map(|called| (Invariant::Replays, format!("repeats the call of record {}", called.id)))
            }
            _ => None,
        };
        broken.map_or(Ok(()), |(invariant, text)| {
            Err(violation(
                invariant,
                format!("an operation on one key {text}"),
                [self.deletions.last.as_ref(), Some(line)],
            ))
        })
    }

    fn is_healthy(&self, instance: Name) -> bool {
        self.deletions.callers.contains(&instance)
            && !self.faults.delay(instance, 0)
            && !self.has_lapsed(instance, 0)
    }

    /// A transaction is rolled back with any of its records, so the effects of its calls are judged instead.
    fn is_repeated_by_deletion(&self, called: &Called) -> bool {
        let Some(record) = self.records.get(called.id).filter(|_| self.deletions.last.is_some()) else {
            return false;
        };
        let began = record.began.as_ref().map_or(0, |began| began.event.at);
        matches!(record.state, State::Done | State::Redo)
            && !self.was_given_up(record, called)
            && self.deletions.ended_at.is_none_or(|ended_at| began <= ended_at)
            && !self.transactional.contains(&record.handler)
            && self.members.is_active(record.instance)
            && self.is_healthy(record.instance)
    }

    /// Whether a worker may call a record that an operator has deleted: once, and only before it can know.
    pub(super) fn may_call_deleted(
        &mut self,
        id: i64,
        (instance, kind): (Name, CallKind),
        line: &Line,
    ) -> bool {
        let Some(record) = self.deletions.deleted.get_mut(&id) else { return false };
        // A fallback belongs to its call. A transaction is repeated while it is bisected, and must leave no effect. The
        // records that a batch has not reached are passed again.
        let is_repeat = kind == CallKind::Single && std::mem::replace(&mut record.was_called, true);
        let Some(discarded_at) = record.discarded_at else { return true };
        self.reach("call after a discard");
        let at = line.event.at;
        let bound = self
            .limits
            .get(&line.event.process)
            .map_or(self.expect.discard_noticed, |own| own.discard_noticed);
        !is_repeat
            && (at <= discarded_at + bound
                || self.faults.delay(instance, at.saturating_sub(bound + self.expect.handover)))
    }
}
