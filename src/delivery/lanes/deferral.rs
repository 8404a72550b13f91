//! Lanes whose writes are deferred. Such a lane starts no call, and its new records only wait in its queue, which can be cut
//! like that of a slow lane. They are fetched again when the deferral ends.

use super::Lanes;
use crate::delivery::work::{LaneId, Write};

impl Lanes {
    /// Lets this many deferred outcomes wait outside the memory limit, so that they do not crowd out other lanes.
    pub(crate) fn with_room_for_deferred(mut self, records: usize) -> Self {
        self.memory.room_aside = records;
        self
    }

    pub(crate) fn is_running(&self, lane: LaneId) -> bool {
        self.table.get(lane).is_some_and(|state| state.running)
    }

    /// These writes of the lane cannot be stored for now.
    pub(crate) fn defer(&mut self, lane: LaneId, writes: &[Write]) {
        self.set_deferred(lane, true);
        writes.iter().for_each(|write| self.set_aside(write));
    }

    /// Keeps a deferred outcome from holding memory, or the turn of a suspect.
    pub(super) fn set_aside(&mut self, Write { settlement, .. }: &Write) {
        if !settlement.change.is_of_lane() {
            self.memory.set_aside(settlement.id);
            self.ready.remove(settlement.id);
        }
    }

    pub(crate) fn end_deferral(&mut self, lane: LaneId) {
        self.set_deferred(lane, false);
    }

    /// All writes of a deferred lane are given up, and with them the stop that they would have stored.
    pub(crate) fn give_up_deferred(&mut self, lane: LaneId, writes: Vec<Write>) {
        self.end_deferral(lane);
        if self.stop_of(lane).is_some_and(|stop| stop.durable_since.is_none()) {
            self.end_stop(lane);
        }
        writes.into_iter().for_each(|write| self.write_given_up(write));
    }

    fn set_deferred(&mut self, lane: LaneId, is_deferred: bool) {
        let Some(state) = self.table.get_mut(lane) else { return };
        state.is_deferred = is_deferred;
        self.effects.read_stops_of(&state.name);
        self.effects.due = true;
        self.abandon(lane);
    }
}
