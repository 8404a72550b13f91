//! Decides from the stored history which events a replay repeats, and in which order.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use uuid::Uuid;

use crate::{
    model::{name::Name, record::RecordId},
    partition::Partition,
    store::{History, HistoryRow},
};

/// Completions that were written together have nearly the same time, in any order. Among them the ids decide.
const TOGETHER_MICROS: i64 = 10_000;

/// The matching rows that a search has read.
#[derive(Default)]
pub(super) struct Findings {
    /// By handler and event id.
    events: HashMap<(u64, Uuid), Event>,
    /// Names are kept as hashes, which bounds the size of an entry.
    hasher: RandomState,
}

struct Event {
    partition: Partition,
    key: u64,
    /// The earliest stored delivery. Later ones are copies from other replays, which may have been interrupted.
    first: Option<(i64, RecordId, History)>,
    /// Whether any of its deliveries is in the period.
    is_wanted: bool,
}

/// What to schedule.
pub(super) struct Plan {
    pub(super) records: Vec<(RecordId, History)>,
    /// The replayed keys that also have other events waiting.
    pub(super) keys_with_newer_records: u64,
}

impl Findings {
    /// `period` is the age of the oldest delivery to repeat.
    pub(super) fn add(&mut self, row: &HistoryRow, table: History, period: Duration) {
        if row.by_fallback {
            return;
        }
        let hash = |name: &Name| self.hasher.hash_one(name);
        let (partition, key, handler) = (row.lane.partition, hash(&row.lane.key), hash(&row.lane.handler));
        let event = Event { partition, key, first: None, is_wanted: false };
        let event = self.events.entry((handler, row.event_id)).or_insert(event);
        let Some((ago, at)) = row.completed else { return };
        event.is_wanted |= ago <= period;
        if event.first.is_none_or(|(first, id, _)| (at, row.id) < (first, id)) {
            event.first = Some((at, row.id, table));
        }
    }

    pub(super) fn len(&self) -> usize {
        self.events.len()
    }

    pub(super) fn retain(&mut self, keep: impl Fn(Partition) -> bool) {
        self.events.retain(|_, event| keep(event.partition));
    }

    pub(super) fn plan(self) -> Plan {
        let waiting = self.events.values().filter(|event| event.first.is_none()).map(|event| event.key);
        let mut waiting = HashSet::<u64>::from_iter(waiting);
        let wanted = self.events.into_values().filter(|event| event.is_wanted);
        let mut wanted = Vec::from_iter(wanted.filter_map(|event| Some((event.key, event.first?))));
        let keys_with_newer_records = wanted.iter().filter(|(key, _)| waiting.remove(key)).count() as u64;
        wanted.sort_unstable_by_key(|(key, (at, ..))| (*key, *at));
        let mut ordered = Vec::with_capacity(wanted.len());
        for together in wanted.chunk_by(|(key, (at, ..)), (next, (later, ..))| {
            key == next && later.saturating_sub(*at) <= TOGETHER_MICROS
        }) {
            let start = together.first().map_or(0, |(_, (at, ..))| *at);
            ordered.extend(together.iter().map(|(_, (_, id, table))| (start, *id, *table)));
        }
        ordered.sort_unstable_by_key(|(start, id, _)| (*start, *id));
        Plan {
            records: ordered.into_iter().map(|(_, id, table)| (id, table)).collect(),
            keys_with_newer_records,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::record::Lane;

    /// Each row is a record id, an event and the millisecond of its delivery. The period starts at 1,000.
    fn plan(rows: &[(RecordId, u128, Option<u64>)]) -> (Vec<RecordId>, u64) {
        let mut findings = Findings::default();
        for (id, event, at) in rows.iter().copied() {
            let lane = Lane { partition: Partition::of("a"), key: "a".into(), handler: "books".into() };
            let completed = at.map(|at| (Duration::from_millis(9_000 - at), at as i64 * 1_000));
            let row =
                HistoryRow { id, lane, event_id: Uuid::from_u128(event), completed, by_fallback: false };
            findings.add(&row, History::Archive, Duration::from_secs(8));
        }
        let Plan { records, keys_with_newer_records } = findings.plan();
        (records.into_iter().map(|(id, _)| id).collect(), keys_with_newer_records)
    }

    #[test]
    fn ids_order_what_was_written_together() {
        let rows = [(1, 1, Some(2_002)), (2, 2, Some(3_000)), (3, 3, Some(2_000)), (4, 4, Some(2_001))];
        assert_eq!(plan(&rows), (vec![1, 3, 4, 2], 0));
    }

    #[test]
    fn copies_of_an_interrupted_replay_change_no_order() {
        let originals = [(1, 1, Some(100)), (2, 2, Some(200)), (3, 3, Some(2_000))];
        assert_eq!(plan(&[&originals[..], &[(4, 2, Some(5_000)), (5, 3, None)]].concat()), (vec![2, 3], 0));
        assert_eq!(plan(&[&originals[..], &[(4, 4, None), (5, 5, None)]].concat()), (vec![3], 1));
    }
}
