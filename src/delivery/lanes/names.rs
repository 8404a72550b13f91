//! The lane in memory of each stored lane: that of its handler's group, unless the stored lane is detached.
//!
//! A lane has at most one stop. When a group is introduced, several members may already be stopped on one key, each
//! by its own record. The oldest stop then becomes that of the group; the other members stay *detached*, in lanes of
//! their own, until their stops have ended.

use std::collections::{HashMap, HashSet};

use crate::{
    handler::{Entry, Groups},
    model::{
        name::Name,
        record::{Lane, Record, Stop},
    },
    partition::PartitionSet,
};

#[derive(Default)]
pub(super) struct Names {
    /// Never changes.
    groups: Groups,
    /// Written by `take_list`.
    detached: HashSet<Lane>,
}

impl Names {
    pub(super) fn new(groups: Groups) -> Self {
        Self { groups, detached: HashSet::new() }
    }

    pub(super) fn is_detached(&self, lane: &Lane) -> bool {
        self.detached.contains(lane)
    }

    pub(super) fn of(&self, stored: &Lane) -> Lane {
        if self.is_detached(stored) { stored.clone() } else { self.groups.shared(stored) }
    }

    /// What stands for the handler in the name of a record's lane.
    pub(super) fn of_record(&self, record: &Record, entry: Option<&Entry>) -> Name {
        match entry {
            Some(entry) if self.detached.is_empty() => entry.lane.clone(),
            _ => self.of(&record.lane()).handler,
        }
    }

    /// Takes the stored stops of the partitions `of`, and returns one stop per lane in memory. A detached lane
    /// rejoins its group once it is neither listed nor `in_use`.
    pub(super) fn take_list(
        &mut self,
        stops: &[Stop],
        of: PartitionSet,
        in_use: impl Fn(&Lane) -> bool,
    ) -> Vec<Stop> {
        let listed: HashSet<&Lane> = stops.iter().map(|stop| &stop.lane).collect();
        self.detached.retain(|lane| !of.contains(lane.partition) || listed.contains(lane) || in_use(lane));
        let mut oldest_first: Vec<&Stop> = stops.iter().collect();
        oldest_first.sort_by_key(|stop| stop.record);
        let (mut stopped_by, mut named) = (HashMap::new(), Vec::new());
        for stop in oldest_first {
            let lane = self.of(&stop.lane);
            match stopped_by.get(&lane) {
                Some(record) if *record == stop.record => {}
                Some(_) => {
                    self.detached.insert(stop.lane.clone());
                    named.push(stop.clone());
                }
                None => {
                    stopped_by.insert(lane.clone(), stop.record);
                    named.push(Stop { lane, ..stop.clone() });
                }
            }
        }
        named
    }
}
