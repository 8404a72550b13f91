//! Frees the lanes that wait behind a record with which they no longer share an order.
//!
//! A mail has failed and blocks its group, so the shipment behind it is held. Then the mailer leaves the group. The shipment's
//! stop is now *foreign*: its record belongs to another lane. The mail's own lane must stay stopped, so the stop is split.
//!
//! A hold that is stored after the split would tie its lane to the stop again, unnoticed. A lane with a foreign stop therefore
//! holds no further records, and is split off only when a list shows all that it has written.

use std::collections::{BTreeMap, HashSet};

use super::Lanes;
use crate::{
    delivery::scope::key_of,
    model::{
        name::Name,
        record::{Change, Lane, RecordId, Stop},
    },
};

impl Lanes {
    /// Whether the lane runs or writes, or has changed since the fetch in flight began. Its rows may then differ from the list.
    pub(super) fn is_changing(&self, name: &Lane) -> bool {
        let state = self.table.of(name).and_then(|lane| self.table.get(lane));
        self.fetches.is_stale(name) || state.is_some_and(|state| state.running || state.writes > 0)
    }

    /// Keeps the lane from holding records, and reads its stops again with the next fetch.
    pub(super) fn mark_foreign(&mut self, name: &Lane) {
        let lane = self.table.of_or_insert(name);
        if let Some(stop) = self.table.get_mut(lane).and_then(|state| state.stop.as_mut()) {
            stop.is_foreign = true;
        }
        self.table.remove_if_idle(lane);
        self.effects.stops.insert(key_of(name));
    }

    /// Splits one lane off each listed stop that is foreign to some. The others follow with the next lists, because a
    /// release in steps is named after the stop, and two must not share it.
    pub(super) fn split_foreign(&mut self, stops: &[Stop]) {
        let mut foreign = BTreeMap::<RecordId, BTreeMap<Lane, Vec<Name>>>::new();
        for stop in stops.iter().filter(|stop| self.names.is_foreign(stop)) {
            let name = self.names.of(&stop.lane);
            if self.table.stop_of(&name).is_some_and(|known| known.record == stop.record) {
                foreign
                    .entry(stop.record)
                    .or_default()
                    .entry(name)
                    .or_default()
                    .push(stop.lane.handler.clone());
            }
        }
        let releasing: HashSet<RecordId> =
            stops.iter().filter(|it| it.record < 0).map(|it| -it.record).collect();
        for (record, mut lanes) in foreign {
            let must_wait = releasing.contains(&record) || lanes.keys().any(|name| self.is_changing(name));
            lanes.keys().for_each(|name| self.mark_foreign(name));
            if !must_wait && let Some((name, handlers)) = lanes.pop_first() {
                let lane = self.table.of_or_insert(&name);
                self.write_lane(lane, record, Change::Split { handlers });
            }
        }
    }
}
