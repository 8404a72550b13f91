//! What the records in memory wait for, which decides whether more of them would help.

use std::time::Duration;

use super::{Lanes, lane::LaneState};
use crate::{
    delivery::fairness::quotas::{HandlerTenant, Holding, Quotas},
    model::record::Lane,
};

/// A lane whose first record has been in memory for this long is slow.
const SLOW: Duration = Duration::from_millis(20);
/// A lane with this many records in its queue and its run has enough to do.
const ENOUGH: usize = 4;
/// A handler is saturated if the lanes that wait for it to start a run hold memory divided by this number.
const SATURATED_AT: usize = 32;

/// The state of the lanes at one moment, after all runs that may start have started.
pub(crate) struct LaneLoad {
    /// The records in slow lanes.
    pub(crate) slow: usize,
    /// The numbers of the handlers that cannot start what they have.
    pub(crate) saturated: Vec<usize>,
}

impl Lanes {
    /// What the lanes wait for at this time on the clock.
    pub(crate) fn load(&self, now: Duration) -> LaneLoad {
        let (mut slow, mut waiting) = (0, Vec::new());
        for (_, state) in self.table.iter() {
            let oldest =
                state.run().map(|run| run.fetched_at).or(state.queue.first().map(|item| item.fetched_at));
            if state.is_unwritable {
                // A pause empties its queue, but its backlog still hides the other keys of its partition.
                slow += records(state).max(1);
            } else if oldest.is_some_and(|fetched_at| fetched_at + SLOW <= now) {
                slow += records(state);
            }
            if let Some(entry) = state.entry.as_ref().filter(|_| state.ready) {
                waiting.resize(waiting.len().max(entry.number + 1), 0);
                waiting[entry.number] += self.ready.places_of(&state.queue);
            }
        }
        let least = (self.ready.max_in_flight() / SATURATED_AT).max(1);
        LaneLoad { slow, saturated: (0..waiting.len()).filter(|number| waiting[*number] >= least).collect() }
    }

    /// The quotas of a round that begins with this many places of memory free. The records behind a running call count too,
    /// or a backlog on a few keys would seem to have nothing waiting.
    pub(crate) fn quotas(&self, free: usize, load: &LaneLoad) -> Quotas {
        if !self.table.separator.is_set() {
            return Quotas::default();
        }
        let mut quotas = Quotas::new(self.ready.max_in_flight(), free, load.saturated.clone());
        for (_, state) in self.table.iter() {
            for items in state.queue.chunk_by(|one, next| one.handler == next.handler) {
                let of = HandlerTenant { handler: items[0].handler, tenant: state.tenant };
                quotas
                    .count_queued(of, Holding { records: items.len(), places: self.ready.places_of(items) });
            }
        }
        self.ready.in_runs().for_each(|(of, held)| quotas.count_held(of, held));
        quotas
    }

    pub(crate) fn is_unwritable(&self, stored: &Lane) -> bool {
        self.state_of(stored).is_some_and(|state| state.is_unwritable)
    }

    fn state_of(&self, stored: &Lane) -> Option<&LaneState> {
        self.table.get(self.table.of(&self.names.of(stored))?)
    }

    /// Whether a further record of this stored lane would only wait in memory.
    pub(crate) fn has_enough(&self, stored: &Lane, load: &LaneLoad) -> bool {
        self.state_of(stored).is_some_and(|state| {
            let is_saturated =
                state.entry.as_ref().is_some_and(|entry| load.saturated.contains(&entry.number));
            state.is_unwritable || records(state) >= if is_saturated { 1 } else { ENOUGH }
        })
    }
}

fn records(state: &LaneState) -> usize {
    state.queue.len() + state.run().map_or(0, |run| run.records)
}
