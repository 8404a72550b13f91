//! The lane in memory of each stored lane: that of its handler's group, unless the stored lane is detached.
//!
//! A lane has at most one stop. When a group is introduced, several members may already be stopped on one key, each
//! by its own record. One of those stops then becomes that of the group; the other members stay *detached*, in lanes of
//! their own, until their stops have ended. The aliases of a member are detached with it, or its records under one id would
//! overtake those under another.
//!
//! An operator can end a stop before this instance knows of it. Within one lane that is harmless: the database rejects the hold,
//! and the record is fetched again. But another member would overtake it meanwhile. So on a key with a detached member, a record is
//! held only once the key's stops have been read after it.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::Duration,
};

use crate::{
    delivery::{
        absences::Absences,
        scope::{Scope, key_of},
    },
    handler::{Entry, Groups},
    model::{
        name::Name,
        record::{Lane, Record, RecordId, Stop, StopReason},
    },
    partition::Partition,
};

#[derive(Default)]
pub(super) struct Names {
    groups: Groups,
    /// The stored lanes that are detached, each with the stored id that names its lane in memory. Added by `take_list`,
    /// removed by it and by `rejoin`.
    detached: BTreeMap<Lane, Name>,
    /// Of keys with a detached member. Added by `note_fetched`, removed by `rejoin`.
    newest: HashMap<(Partition, Name), Newest>,
}

/// The newest records that were fetched of a key.
#[derive(Default)]
struct Newest {
    so_far: RecordId,
    before_last_list: RecordId,
}

/// Which of several stops becomes that of the group. Within a rank, the oldest does.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// Other handlers already wait behind it. Detached, they would overtake each other.
    Shared,
    Failing,
    /// This build lacks its handler or type, which no worker has had for this long. The one that will block longest comes first.
    Missing(Option<Duration>),
    /// Another build lacked its handler, which may not have been a member there.
    Unroutable,
}

impl Names {
    pub(super) fn new(groups: Groups) -> Self {
        Self { groups, ..Self::default() }
    }

    /// Takes an absent handler out of its group.
    pub(super) fn leave(&mut self, handler: &Name) {
        self.groups.set_absent(handler, true);
    }

    /// Puts a handler that was absent back in its group. Its `stopped` lanes have lost their place, and stay detached.
    pub(super) fn readmit(&mut self, handler: &Name, stopped: Vec<Lane>) {
        self.groups.set_absent(handler, false);
        self.detached.extend(stopped.into_iter().map(|lane| (lane, handler.clone())));
    }

    /// Whether a lane is stopped by a record of a handler with which it shares no order.
    pub(super) fn is_foreign(&self, stop: &Stop) -> bool {
        let of = |handler| self.groups.lane_name(handler);
        stop.stands_still()
            && stop.addressee.as_ref().is_some_and(|by| of(&by.handler) != of(&stop.lane.handler))
    }

    /// Sorts the stops so that the first of each group is the one that it has most likely been waiting for.
    fn ranked<'a>(&self, stops: &'a [Stop], absences: &Absences) -> Vec<&'a Stop> {
        let is_of_other = |stop: &&Stop| {
            let is_alias = |by: &Name| self.groups.other_ids(by).any(|id| *id == stop.lane.handler);
            stop.addressee
                .as_ref()
                .is_some_and(|by| by.handler != stop.lane.handler && !is_alias(&by.handler))
        };
        let shared: HashSet<RecordId> = stops.iter().filter(is_of_other).map(|stop| stop.record).collect();
        let mut ranked = Vec::from_iter(stops);
        ranked.sort_by_cached_key(|stop| {
            let missing = stop.addressee.as_ref().filter(|by| !self.groups.takes(by));
            let rank = match (missing, stop.reason) {
                _ if shared.contains(&stop.record) => Rank::Shared,
                (Some(by), _) => Rank::Missing(absences.unreported_for(by)),
                (None, StopReason::Unroutable) => Rank::Unroutable,
                (None, _) => Rank::Failing,
            };
            (rank, stop.record)
        });
        ranked
    }

    pub(super) fn is_detached(&self, lane: &Lane) -> bool {
        self.detached.contains_key(lane)
    }

    /// The lane in memory of a record, if it is detached.
    pub(super) fn detached_lane(&self, record: &Record) -> Option<Lane> {
        (!self.detached.is_empty()).then(|| self.detached_as(&record.lane()))?
    }

    /// Returns whether the record's key has a detached member, and its stops have not been read since the record was first fetched.
    pub(super) fn note_fetched(&mut self, record: &Record) -> bool {
        if self.detached.is_empty() {
            return false;
        }
        let (id, key) = (record.delivery.id, key_of(&record.lane()));
        if self.detached_of(&key).next().is_none() {
            return false;
        }
        let newest = self.newest.entry(key).or_default();
        newest.so_far = newest.so_far.max(id);
        id > newest.before_last_list
    }

    fn detached_from(&self, partition: Partition, key: Name) -> impl Iterator<Item = &Lane> {
        let lanes = self.detached.range(Lane { partition, key, handler: Name::default() }..);
        lanes.map(|(lane, _)| lane).take_while(move |lane| lane.partition == partition)
    }

    fn detached_of(&self, (partition, key): &(Partition, Name)) -> impl Iterator<Item = &Lane> {
        self.detached_from(*partition, key.clone()).take_while(move |lane| lane.key == *key)
    }

    fn detached_as(&self, stored: &Lane) -> Option<Lane> {
        Some(Lane { handler: self.detached.get(stored)?.clone(), ..stored.clone() })
    }

    /// The lane of the group that a stored lane belongs to, even while it is detached.
    pub(super) fn shared(&self, stored: &Lane) -> Lane {
        self.groups.shared(stored)
    }

    /// The lane of the group that the handler of a stored lane has left, if it is absent.
    pub(super) fn left_by(&self, stored: &Lane) -> Option<Lane> {
        Some(Lane { handler: self.groups.lane_left_by(&stored.handler)?.clone(), ..stored.clone() })
    }

    /// Ends the detachment of the stored lanes that share this lane in memory.
    pub(super) fn rejoin(&mut self, lane: &Lane) {
        self.detached.remove(lane);
        self.newest.remove(&key_of(lane));
        for id in self.groups.other_ids(&lane.handler) {
            let other = Lane { handler: id.clone(), ..lane.clone() };
            if self.detached.get(&other) == Some(&lane.handler) {
                self.detached.remove(&other);
            }
        }
    }

    pub(super) fn of(&self, stored: &Lane) -> Lane {
        self.detached_as(stored).unwrap_or_else(|| self.groups.shared(stored))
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
        absences: &Absences,
    ) -> Vec<Stop> {
        let listed: HashSet<Lane> = stops.iter().filter_map(|stop| self.detached_as(&stop.lane)).collect();
        for key in &of.keys {
            if let Some(newest) = self.newest.get_mut(key) {
                newest.before_last_list = newest.so_far;
            }
        }
        let whole = of.partitions.iter().flat_map(|partition| self.detached_from(partition, Name::default()));
        let single = of.keys.iter().flat_map(|key| self.detached_of(key));
        // A whole partition is read when it is claimed. A listed stop may then be a new one, which its last owner wrote for
        // the group.
        let unlisted = single.filter_map(|lane| self.detached_as(lane)).filter(|lane| !listed.contains(lane));
        let ended = whole.filter_map(|lane| self.detached_as(lane)).chain(unlisted);
        Vec::from_iter(ended.filter(|lane| !in_use(lane))).iter().for_each(|lane| self.rejoin(lane));
        let (mut stopped_by, mut placed, mut named) = (HashMap::new(), HashSet::new(), Vec::new());
        for stop in self.ranked(stops, absences) {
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
