//! Lanes whose writes are rejected or wait for a lock. Such a lane starts no call, and its new records only wait in its queue, which can be cut
//! like that of a slow lane. They are fetched again once it is writable.

use super::Lanes;
use crate::delivery::work::{LaneId, Write};

impl Lanes {
    /// Lets this many unwritable outcomes wait outside the memory limit, so that they do not crowd out other lanes.
    pub(crate) fn with_room_for_unwritable(mut self, records: usize) -> Self {
        self.memory.room_aside = records;
        self
    }

    pub(crate) fn is_running(&self, lane: LaneId) -> bool {
        self.table.get(lane).is_some_and(|state| state.running)
    }

    /// These writes of the lane cannot be stored for now.
    pub(crate) fn mark_unwritable(&mut self, lane: LaneId, writes: &[Write]) {
        self.set_unwritable(lane, true);
        writes.iter().for_each(|write| self.set_aside(write));
    }

    /// Keeps an unwritable outcome from holding memory, or the turn of a suspect.
    pub(super) fn set_aside(&mut self, Write { settlement, .. }: &Write) {
        if !settlement.change.is_of_lane() {
            self.memory.set_aside(settlement.id);
            self.ready.remove(settlement.id);
        }
    }

    pub(crate) fn mark_writable(&mut self, lane: LaneId) {
        self.set_unwritable(lane, false);
    }

    /// All writes of an unwritable lane are given up, and with them the stop that they would have stored.
    pub(crate) fn give_up_unwritable(&mut self, lane: LaneId, writes: Vec<Write>) {
        self.mark_writable(lane);
        if self.stop_of(lane).is_some_and(|stop| stop.durable_since.is_none()) {
            self.end_stop(lane);
        }
        writes.into_iter().for_each(|write| self.write_given_up(write));
    }

    fn set_unwritable(&mut self, lane: LaneId, is_unwritable: bool) {
        let Some(state) = self.table.get_mut(lane) else { return };
        state.is_unwritable = is_unwritable;
        self.effects.read_stops_of(&state.name);
        self.effects.due = true;
        self.abandon(lane);
    }
}
