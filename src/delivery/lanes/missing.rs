//! What an [absent](crate::delivery::absences) handler or type does to the lanes.
//!
//! An absent handler leaves its group, so its records stop lanes of their own. A type has no lanes, so the records of an absent
//! one are delayed instead, without stopping anything.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    Lanes,
    admission::{Admission, admission},
};
use crate::{
    delivery::{
        absences::{Missing, Sighting},
        work::LaneId,
    },
    model::{
        name::Name,
        record::{Change, Record},
    },
    state::ownership::Permit,
    store::NO_HANDLER,
};

/// A record of an absent type is delayed by its age, within these bounds. Monitoring overlooks longer delays.
const SHORTEST_DELAY: Duration = Duration::from_secs(30);
const LONGEST_DELAY: Duration = Duration::from_secs(600);

impl Lanes {
    pub(crate) fn wants_reports(&self, now: Instant) -> bool {
        self.absences.wants_reports(now)
    }

    /// Takes the reports that a fetch has read, before its stops and records. Returns whether an absence has begun or ended.
    pub(crate) fn take_sighting(&mut self, sighting: Sighting, now: Instant) -> bool {
        let changed = self.absences.observe(sighting, now);
        for missing in &changed {
            let is_absent = self.absences.is_absent(missing);
            if is_absent {
                self.table.parked.hurry();
            }
            match missing {
                Missing::Member { handler, .. } if is_absent => self.names.leave(handler),
                Missing::Member { handler, .. } => self.names.readmit(handler, self.table.lanes_of(handler)),
                Missing::Type { .. } => {}
            }
        }
        !changed.is_empty()
    }

    /// Admits a record that may be due, and that this build cannot handle.
    ///
    /// A held record returns as pending, and would then overtake older ones that are still delayed. If its handler is absent,
    /// it therefore first waits for those in the lane of its former group.
    pub(crate) fn admit_due_unroutable(&mut self, record: Arc<Record>, began: Duration, permit: Permit) {
        let (id, partition) = (record.delivery.id, record.delivery.partition);
        let Some(group) = self.names.left_by(&record.lane()).filter(|_| !self.memory.knows(id)) else {
            return self.admit(record, began, Some(permit), None);
        };
        let lane = self.table.of(&group);
        let (state, stop) = (lane.and_then(|lane| self.table.get(lane)), self.table.stop_of(&group));
        let (release, stale) = (self.releases.of(&group), self.fetches.is_stale(&group));
        let admitted = admission((id, partition, partition), (state, stop), release, stale);
        match lane.zip(state) {
            // A hold in flight can be rejected.
            _ if admitted == Admission::Miss
                || state.is_some_and(|state| state.holds > 0 || state.is_deferred) =>
            {
                self.effects.missed.insert(partition);
            }
            Some((lane, state)) if stop.is_none() && state.has_older(id) => {
                self.place(lane, (record, began), permit, Admission::Queue { stops_lane: false }, None);
            }
            _ => self.admit(record, began, Some(permit), None),
        }
    }

    /// Requeues a record that was taken from the queue of a group that its handler has left. Returns whether it was.
    pub(super) fn requeue_if_apart(&mut self, lane: LaneId, record: &Record) -> bool {
        let own = self.names.of(&record.lane());
        let is_apart = self.table.get(lane).is_some_and(|state| state.name != own);
        if is_apart {
            self.fetches.mark_stale(&own);
            self.requeue(record.delivery.id);
            (self.effects.fetch, self.effects.due) = (true, true);
        }
        is_apart
    }

    pub(super) fn is_of_absent_type(&self, handler: &Name, record_type: &str) -> bool {
        self.absences.is_absent(&Missing::Type { handler: handler.clone(), record_type: record_type.into() })
    }
}

/// The change that takes a record of an absent type out of its lane.
pub(super) fn wait_apart(age: Duration) -> Change {
    let delay = age.clamp(SHORTEST_DELAY, LONGEST_DELAY);
    Change::Retry { delay, error: NO_HANDLER.to_owned(), stop: false, counted: false }
}
