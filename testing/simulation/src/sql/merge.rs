//! Merges the journal of a database into the history of its processes.
//!
//! A trigger knows when a row was written, whereas the checker expects the order of commits. So a producer's rows appear
//! when its commit begins, a settle's rows together, and the end of an instance when its last fence row is closed.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    time::Duration,
};

use keylane_checker::{Event, Status, What};
use uuid::Uuid;

use super::deletions::Deletions;
use super::journal::{Change, Entry, Write};
use crate::{features::first_id, node::TROUBLE};

/// `lag` is the longest time between a fault and its report by a process.
pub(super) fn merge(noted: Vec<Event>, entries: Vec<Entry>, effects: &[String], lag: Duration) -> Vec<Event> {
    let mut merger = Merger::new(&noted, &entries);
    merger.deletions = Deletions::new(&noted, effects);
    entries.into_iter().for_each(|entry| merger.take(entry));
    Vec::from_iter(merger.settles.keys().copied()).into_iter().for_each(|session| merger.end_settle(session));
    let end = noted.last().map_or(0, |event| event.at);
    for (event, handler) in effects.iter().filter_map(|effect| effect.split_once(' ')) {
        merger.push(
            end,
            What::Effect { event: event.parse().unwrap_or_default(), handler: handler.to_owned() },
        );
    }
    let mut history = merger.with_instances(noted, lag);
    history.extend(merger.events);
    history.sort_by_key(|event| event.at);
    history
}

#[derive(Default)]
struct Merger {
    /// When the commit began that schedules an event, and the one that cancels it.
    scheduled_at: HashMap<Uuid, u64>,
    cancelled_at: HashMap<Uuid, u64>,
    deletions: Deletions,
    undone: HashSet<Uuid>,
    called: HashSet<i64>,
    deleted: HashSet<i64>,
    event_of: HashMap<i64, Uuid>,
    fenced_at: HashMap<String, u64>,
    /// The owner of each generation of a partition, and of each claim of a record.
    owners: HashMap<(u16, i64), String>,
    claimers: HashMap<(i64, i64), String>,
    /// By session.
    settles: HashMap<i64, Settle>,
    events: Vec<Event>,
}

/// The outcomes that follow a move of a fence row.
struct Settle {
    instance: String,
    /// The positions of its outcomes among the events.
    outcomes: Vec<usize>,
}

impl Merger {
    fn new(noted: &[Event], entries: &[Entry]) -> Self {
        let (mut merger, mut commits) = (Self::default(), HashMap::new());
        for Event { at, what, .. } in noted.iter().rev() {
            let at_commit = |event: &Uuid, tx| commits.get(tx).map(|at| (*event, *at));
            match what {
                What::Committing { tx } => drop(commits.insert(*tx, *at)),
                What::Scheduling { tx, event, .. } => merger.scheduled_at.extend(at_commit(event, tx)),
                What::Cancelled { tx, event } => merger.cancelled_at.extend(at_commit(event, tx)),
                What::Undone { events, .. } => merger.undone.extend(events),
                What::CallBegan { records, .. } => merger.called.extend(records.iter().map(|it| it.id)),
                _ => {}
            }
        }
        for Entry { at, write, .. } in entries {
            match write {
                Write::Fence { instance, counter: ..0 } => {
                    merger.fenced_at.insert(instance.clone(), *at);
                }
                Write::Changed(Change { id, status: None, .. }) => merger.deleted.extend([id]),
                _ => {}
            }
        }
        merger
    }

    fn push(&mut self, at: u64, what: What) {
        self.events.push(Event { at, process: "database".to_owned(), what });
    }

    fn take(&mut self, Entry { at, session, write }: Entry) {
        match write {
            // Its own transaction has cancelled it, so it was never visible.
            Write::Stored { id, event, .. } if self.undone.contains(&event) && self.deleted.contains(&id) => {
            }
            Write::Stored { id, event, handler, key, partition, status } => {
                self.event_of.insert(id, event);
                let at = self.scheduled_at.get(&event).copied().unwrap_or(at);
                let (handler, status) = (first_id(&handler).to_owned(), status_of(status));
                self.deletions.stored(id, (event, &handler), &key);
                self.push(at, What::Stored { id, event, handler, key, partition, status });
            }
            Write::Changed(change) => self.changed(at, session, change),
            Write::Partition { partition, owner: Some(instance), generation } => {
                self.owners.insert((partition, generation), instance.clone());
                self.push(at, What::Claimed { partition, instance, generation });
            }
            Write::Partition { partition, generation, .. } => {
                self.push(at, What::Unclaimed { partition, generation })
            }
            Write::Instance { instance, state } => {
                let end = self.fenced_at.get(&instance).map_or(at, |fenced| at.max(*fenced));
                match state.as_str() {
                    "ACTIVE" => self.push(at, What::Joined { instance }),
                    "DRAINING" => self.push(at, What::Draining { instance }),
                    "DEAD" => self.push(end, What::Evicted { instance }),
                    // Workers in claimed mode are listed too, but have no fence rows.
                    "STOPPED" if self.fenced_at.contains_key(&instance) => {
                        self.push(end, What::Left { instance })
                    }
                    _ => {}
                }
            }
            Write::Fence { instance, .. } => {
                self.end_settle(session);
                self.settles.insert(session, Settle { instance, outcomes: Vec::new() });
            }
        }
    }

    fn changed(&mut self, at: u64, session: i64, change: Change) {
        let Change { id, attempts, .. } = change;
        let Some(event) = self.event_of.get(&id) else { return };
        let (before, status) = (status_of(change.old_status), change.status.map_or(Status::Gone, status_of));
        let changed = |by| What::Changed { id, status, attempts, by };
        let by_operator =
            self.deletions.explain(id, before == Status::Delayed && change.old_owner.is_none(), at);
        if before == Status::Completed {
            self.push(at, changed(None));
        } else if let Some(at) = by_operator.filter(|_| status == Status::Gone) {
            self.push(at, What::Discarded { id });
            self.push(at, changed(None));
        } else if let (Some(instance), Some(token), Some(until)) = (change.owner, change.token, change.until)
        {
            self.claimers.insert((id, token), instance.clone());
            self.push(at, What::RecordClaimed { id, instance: instance.clone(), token, until });
            if change.old_token != Some(token) {
                self.push(at, changed(Some(instance)));
            }
        } else if let Some((owner, token)) = change.old_owner.zip(change.old_token) {
            self.push(at, changed(Some(owner)));
            self.push(at, What::RecordUnclaimed { id, token });
        } else if before == Status::Failed {
            self.push(at, if status == Status::Gone { What::Discarded { id } } else { What::Retried { id } });
            self.push(at, changed(None));
        } else if status == Status::Gone && !self.called.contains(&id) {
            self.push(self.cancelled_at.get(event).copied().unwrap_or(at), changed(None));
        } else {
            // An operator's repair releases held records too.
            let settle = self.settles.get_mut(&session).filter(|_| before != Status::Held);
            let by = settle.map(|settle| {
                settle.outcomes.push(self.events.len());
                settle.instance.clone()
            });
            self.push(at, changed(by));
        }
    }

    /// Gives the outcomes of a settle the time of the last one, and the order of their ids.
    fn end_settle(&mut self, session: i64) {
        let places = self.settles.remove(&session).map(|settle| settle.outcomes).unwrap_or_default();
        let mut outcomes = Vec::from_iter(places.iter().map(|place| self.events[*place].clone()));
        let at = outcomes.last().map_or(0, |event| event.at);
        outcomes.sort_by_key(|event| if let What::Changed { id, .. } = event.what { id } else { 0 });
        for (place, outcome) in places.into_iter().zip(outcomes) {
            self.events[place] = Event { at, ..outcome };
        }
    }

    /// Names the instance of each call by its generation, and lets a fault of a process strike all its instances.
    fn with_instances(&self, mut noted: Vec<Event>, lag: Duration) -> Vec<Event> {
        let mut instances = HashMap::<String, BTreeSet<String>>::new();
        for Event { process, what, .. } in &mut noted {
            if let What::CallBegan { instance, records, .. } = what
                && let Some(first) = records.first()
            {
                let owner = self.owners.get(&(first.partition, first.generation));
                *instance =
                    owner.or(self.claimers.get(&(first.id, first.generation))).unwrap_or(process).clone();
                instances.entry(process.clone()).or_default().insert(instance.clone());
            }
        }
        let mut faults = Vec::new();
        for Event { at, process, what } in &noted {
            let (struck, fault, began, ended) = match what {
                What::FaultBegan { fault, instance: Some(of) } => (of, fault.as_str(), Some(*at), None),
                What::FaultEnded { fault, instance: Some(of) } => (of, fault.as_str(), None, Some(*at)),
                What::Saw { what } if what == TROUBLE => {
                    (process, "outage", Some(at.saturating_sub(lag.as_nanos() as u64)), Some(*at))
                }
                _ => continue,
            };
            for instance in instances.get(struck).into_iter().flatten() {
                let (fault, instance) = (|| fault.to_owned(), || Some(instance.clone()));
                faults
                    .extend(began.map(|at| (at, What::FaultBegan { fault: fault(), instance: instance() })));
                faults
                    .extend(ended.map(|at| (at, What::FaultEnded { fault: fault(), instance: instance() })));
            }
        }
        noted.extend(faults.into_iter().map(|(at, what)| Event { at, process: "world".to_owned(), what }));
        noted
    }
}

fn status_of(code: u8) -> Status {
    match code {
        0 => Status::Pending,
        1 => Status::Completed,
        2 => Status::Failed,
        3 => Status::Held,
        _ => Status::Delayed,
    }
}
