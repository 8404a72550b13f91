//! What an [absent](crate::delivery::absences) handler or type does to the lanes.
//!
//! An absent handler leaves its group, so its records stop lanes of their own. A type has no lanes, so the records of an absent
//! one are delayed instead, without stopping anything.

use std::time::Duration;

use tokio::time::Instant;

use super::Lanes;
use crate::{
    delivery::absences::{Missing, Sighting},
    model::{name::Name, record::Change},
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

    pub(super) fn is_of_absent_type(&self, handler: &Name, record_type: &str) -> bool {
        self.absences.is_absent(&Missing::Type { handler: handler.clone(), record_type: record_type.into() })
    }
}

/// The change that takes a record of an absent type out of its lane.
pub(super) fn wait_apart(age: Duration) -> Change {
    let delay = age.clamp(SHORTEST_DELAY, LONGEST_DELAY);
    Change::Retry { delay, error: NO_HANDLER.to_owned(), stop: false, counted: false }
}
