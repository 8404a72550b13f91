//! One sample of the backlog, from capped reads of index ranges.

use std::{collections::BTreeMap, time::Duration};

use super::{monitor::WAITING_FOR, overview::micros};
use crate::{
    model::{name::Name, record::RecordId},
    partition::PartitionSet,
    store::{
        StoreError,
        sql::{
            SqlStore,
            driver::{
                Driver,
                Kind::{self, Int, Text},
                Row,
            },
            records::numbers,
            statements::{fill, list, safe},
        },
    },
    telemetry::backlog::{Census, Count, Stage},
};

const CALL: &str = "census";
const GROUP: &[Kind] = &[Text, Text, Int, Int, Text, Int, Int, Int];

/// The index ranges, each with the stages whose counts are lower bounds if it is cut off.
const RANGES: [(&str, &[Stage]); 6] = [
    ("pending", &[Stage::Pending]),
    ("failed", &[Stage::Failed]),
    ("held", &[Stage::Held]),
    ("due", &[Stage::Pending, Stage::Retrying, Stage::Held]),
    ("soon", &[Stage::Pending, Stage::Scheduled, Stage::Retrying, Stage::Claimed, Stage::Held]),
    ("later", &[Stage::Pending, Stage::Scheduled, Stage::Retrying]),
];
/// How far ahead, and in how many slices, waits are sought behind the records that fill a range.
const HORIZON: Duration = Duration::from_hours(24);
const MOST_SLICES: usize = 50;

/// The records of one handler in one range and stage.
#[derive(Default)]
struct Group {
    count: u64,
    ready_for: Duration,
    waited: Duration,
    /// The first that has an error, or lacks its handler.
    first: Option<RecordId>,
    exhausted: u64,
}

/// By range, stage and handler.
#[derive(Default)]
struct Groups(BTreeMap<(String, String, Name), Group>);

impl Groups {
    fn add(&mut self, rows: &[Row]) {
        for row in rows {
            let group = self.0.entry((row.text(4), row.text(0), row.text(1).into())).or_default();
            *group = Group {
                count: group.count + row.int(2) as u64,
                ready_for: group.ready_for.max(micros(row.int(3))),
                waited: group.waited.max(micros(row.int(5))),
                first: group.first.into_iter().chain(row.optional_int(6)).min(),
                exhausted: group.exhausted + row.int(7) as u64,
            };
        }
    }

    fn iter(&self) -> impl Iterator<Item = ((&str, &str), &Name, &Group)> {
        self.0
            .iter()
            .map(|((range, stage, handler), group)| ((range.as_str(), stage.as_str()), handler, group))
    }

    fn count(&self, range: &str, cap: u64) -> Count {
        let value = self.iter().filter(|((of, _), ..)| *of == range).map(|(.., group)| group.count).sum();
        Count { value, capped: value >= cap }
    }

    fn census(&self, cap: u64) -> Census {
        let blocked_keys = Count { capped: self.count("lanes", cap).capped, ..self.count("blocked", cap) };
        let mut census = Census { dead_letters: self.count("dead", cap), blocked_keys, ..Census::default() };
        for ((range, stage), handler, group) in self.iter() {
            census.exhausted += group.exhausted;
            if stage == "unroutable" || stage == "held" && range != "held" {
                census.oldest_unroutable = census.oldest_unroutable.max(Some(group.waited));
            }
            if stage == "throttled" {
                census.add_throttled(handler, group.count, group.waited);
            }
            let Some(stage) = Stage::ALL.into_iter().find(|known| known.as_str() == stage) else { continue };
            let ready_for = match range {
                "pending" | "due" => Some(group.ready_for),
                // These are deferred, and have been ready all along.
                _ => (stage == Stage::Pending).then_some(group.waited),
            };
            census.add(handler, stage, group.count, ready_for);
        }
        for (range, stages) in RANGES {
            stages.iter().for_each(|stage| census.total.of(*stage).capped |= self.count(range, cap).capped);
        }
        census
    }
}

impl<D: Driver> SqlStore<D> {
    pub(super) async fn take_census(&self, cap: u64) -> Result<Census, StoreError> {
        let tokens = [("{partitions}", numbers(PartitionSet::ALL)), ("{limit}", cap.to_string())];
        let mut groups = Groups::default();
        groups.add(&self.by_index(CALL, fill(&self.sql.census, &tokens), GROUP).await?);
        if ["due", "soon", "later"].iter().any(|range| groups.count(range, cap).capped) {
            for (key, whole) in self.waits().await?.0 {
                let sampled = groups.0.entry(key).or_default();
                if whole.count >= sampled.count {
                    *sampled = whole;
                }
            }
        }
        let mut census = groups.census(cap);
        if groups.count("pending", cap).value > 0 {
            let heads = self.by_index(CALL, safe(&self.sql.heads), &[Int]).await?;
            let ids = Vec::from_iter(heads.iter().filter_map(|row| row.optional_int(0)));
            for head in self.read_states(&ids, WAITING_FOR).await? {
                census.add_head(&head.summary.lane, head.summary.age);
            }
        }
        self.add_longest_waits(&mut census, &groups, cap).await?;
        Ok(census)
    }

    /// The records that workers have delayed, however many reminders lie between them.
    async fn waits(&self) -> Result<Groups, StoreError> {
        let (mut groups, mut unread) = (Groups::default(), PartitionSet::ALL);
        for _ in 0..MOST_SLICES {
            let slice = self.delayed_slice(CALL, unread, HORIZON).await?;
            if let Some(tokens) = slice.tokens {
                groups.add(&self.by_index(CALL, fill(&self.sql.waits, &tokens), GROUP).await?);
            }
            unread = unread.without(slice.partitions);
            if unread.is_empty() {
                break;
            }
        }
        Ok(groups)
    }

    /// Reads the few records per handler that have waited longest.
    async fn add_longest_waits(
        &self,
        census: &mut Census,
        groups: &Groups,
        cap: u64,
    ) -> Result<(), StoreError> {
        let mut ids = Vec::from_iter(groups.iter().filter_map(|(.., group)| group.first));
        if ids.is_empty() && census.total.held.value == 0 {
            return Ok(());
        }
        let held = groups.iter().filter(|((range, _), ..)| *range == "held");
        let held = BTreeMap::from_iter(held.map(|(_, handler, group)| (handler.as_str(), group.waited)));
        let tokens = [("{ids}", list(ids.iter().copied())), ("{limit}", cap.to_string())];
        let lanes = self.by_index(CALL, fill(&self.sql.stalled_lanes, &tokens), &[Text, Int, Int]).await?;
        ids.extend(lanes.iter().map(|lane| lane.int(1)));
        for state in self.read_states(&ids, WAITING_FOR).await? {
            state.add_wait_to(census);
            for lane in lanes.iter().filter(|lane| lane.int(1) == state.summary.id) {
                let oldest_held = held.get(lane.text(0).as_str()).copied();
                census.add_undelivered(state.stall_of_lane(micros(lane.int(2)), oldest_held));
            }
        }
        Ok(())
    }
}
