//! The lane in memory of each stored lane: that of its handler's group, unless the stored lane is detached.
//!
//! A lane has at most one stop. When a group is introduced, several members may already be stopped on one key, each
//! by its own record. The oldest stop then becomes that of the group; the other members stay *detached*, in lanes of
//! their own, until their stops have ended. The aliases of a member are detached with it, or its records under one id would
//! overtake those under another.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::{
    delivery::scope::Scope,
    handler::{Entry, Groups},
    model::{
        name::Name,
        record::{Lane, Record, Stop},
    },
};

#[derive(Default)]
pub(super) struct Names {
    /// Never changes.
    groups: Groups,
    /// The stored lanes that are detached, each with the stored id that names its lane in memory. Added by `take_list`,
    /// removed by it and by `rejoin`.
    detached: BTreeMap<Lane, Name>,
}

impl Names {
    pub(super) fn new(groups: Groups) -> Self {
        Self { groups, detached: BTreeMap::new() }
    }

    pub(super) fn is_detached(&self, lane: &Lane) -> bool {
        self.detached.contains_key(lane)
    }

    /// The lane in memory of a record, if it is detached.
    pub(super) fn detached_lane(&self, record: &Record) -> Option<Lane> {
        (!self.detached.is_empty()).then(|| self.apart(&record.lane()))?
    }

    fn apart(&self, stored: &Lane) -> Option<Lane> {
        Some(Lane { handler: self.detached.get(stored)?.clone(), ..stored.clone() })
    }

    /// The lane of the group that a stored lane belongs to, even while it is detached.
    pub(super) fn shared(&self, stored: &Lane) -> Lane {
        self.groups.shared(stored)
    }

    /// Ends the detachment of the stored lanes that share this lane in memory.
    pub(super) fn rejoin(&mut self, lane: &Lane) {
        self.detached.remove(lane);
        for id in self.groups.other_ids(&lane.handler) {
            let other = Lane { handler: id.clone(), ..lane.clone() };
            if self.detached.get(&other) == Some(&lane.handler) {
                self.detached.remove(&other);
            }
        }
    }

    pub(super) fn of(&self, stored: &Lane) -> Lane {
        self.apart(stored).unwrap_or_else(|| self.groups.shared(stored))
    }

    /// What stands for the handler in the name of a record's lane.
    pub(super) fn of_record(&self, record: &Record, entry: Option<&Entry>) -> Name {
        match entry {
            Some(entry) if self.detached.is_empty() => entry.lane.clone(),
            _ => self.of(&record.lane()).handler,
        }
    }

    /// Takes the stored stops in the scope `of`, and returns one stop per lane in memory. A detached lane
    /// rejoins its group once it is neither listed nor `in_use`.
    pub(super) fn take_list(
        &mut self,
        stops: &[Stop],
        of: &Scope,
        in_use: impl Fn(&Lane) -> bool,
    ) -> Vec<Stop> {
        let listed: HashSet<Lane> = stops.iter().filter_map(|stop| self.apart(&stop.lane)).collect();
        let from = |partition, key| {
            self.detached.range(Lane { partition, key, handler: Name::default() }..).map(|(lane, _)| lane)
        };
        let whole = of.partitions.iter().flat_map(|partition| {
            from(partition, Name::default()).take_while(move |lane| lane.partition == partition)
        });
        let single = of.keys.iter().flat_map(|(partition, key)| {
            from(*partition, key.clone())
                .take_while(move |lane| lane.partition == *partition && lane.key == *key)
        });
        // A whole partition is read when it is claimed. A listed stop may then be a new one, which its last owner wrote for
        // the group.
        let unlisted = single.filter_map(|lane| self.apart(lane)).filter(|lane| !listed.contains(lane));
        let ended = whole.filter_map(|lane| self.apart(lane)).chain(unlisted);
        Vec::from_iter(ended.filter(|lane| !in_use(lane))).iter().for_each(|lane| self.rejoin(lane));
        let mut oldest_first: Vec<&Stop> = stops.iter().collect();
        oldest_first.sort_by_key(|stop| stop.record);
        let (mut stopped_by, mut placed, mut named) = (HashMap::new(), HashSet::new(), Vec::new());
        for stop in oldest_first {
            let lane = self.of(&stop.lane);
            placed.insert(&stop.lane);
            match stopped_by.get(&lane) {
                Some(record) if *record == stop.record => {}
                Some(_) => {
                    let own = &stop.lane.handler;
                    self.detached.insert(stop.lane.clone(), own.clone());
                    let others = self
                        .groups
                        .other_ids(own)
                        .map(|id| Lane { handler: id.clone(), ..stop.lane.clone() });
                    // An id with an older stop stays with that.
                    for other in others.filter(|other| !placed.contains(other)) {
                        self.detached.entry(other).or_insert_with(|| own.clone());
                    }
                    stopped_by.insert(stop.lane.clone(), stop.record);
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
