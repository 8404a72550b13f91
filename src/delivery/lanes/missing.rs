//! What a [missing](crate::rules::missing) handler or type does to the lanes.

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
    store::WithoutHandler,
    telemetry::report::Absent,
};

impl Lanes {
    pub(crate) fn wants_reports(&self, now: Instant) -> bool {
        self.absences.wants_reports(now)
    }

    /// The absent handlers and types, for the worker's report.
    pub(crate) fn absent(&self) -> Vec<Absent> {
        self.absences.absent()
    }

    /// Makes the records pending that have waited for a type which this build has. Their lanes admit nothing until then.
    pub(crate) fn recall(&mut self, records: &[WithoutHandler]) {
        for WithoutHandler { id, lane, .. } in records {
            let lane = self.table.of_or_insert(&self.names.of(lane));
            self.write_lane(lane, *id, Change::Recall);
        }
    }

    /// Takes the reports that a fetch may have read, before its stops and records. Returns whether an absence has begun or ended.
    pub(crate) fn take_sighting(&mut self, sighting: Option<Sighting>, now: Instant) -> bool {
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
                || state.is_some_and(|state| state.holds > 0 || state.is_unwritable) =>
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
    pub(super) fn requeue_if_absent(&mut self, lane: LaneId, record: &Record) -> bool {
        let own = self.names.of(&record.lane());
        let has_left = self.table.get(lane).is_some_and(|state| state.name != own);
        if has_left {
            self.fetches.mark_stale(&own);
            self.requeue(record.delivery.id);
            (self.effects.fetch, self.effects.due) = (true, true);
        }
        has_left
    }

    pub(super) fn is_of_absent_type(&self, handler: &Name, record_type: &str) -> bool {
        self.absences.is_absent(&Missing::Type { handler: handler.clone(), record_type: record_type.into() })
    }
}
