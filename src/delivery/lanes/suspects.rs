//! What may have crashed earlier owners: partitions whose calls are tracked, and records whose calls a
//! process did not survive; see [`crate::rules::crashes`]. No async, no IO.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;

use crate::{
    model::record::RecordId,
    partition::{Partition, PartitionSet},
    rules::crashes::{self, CrashTracking},
    store::Suspicion,
};

/// The suspicions in the partitions of this instance.
pub(super) struct Suspects {
    /// The number of crashes at which a record fails. Never changes.
    limit: u32,
    /// Crashes of earlier owners per partition, and when they were read. Written by `take_list`, removed by
    /// `clear_suspicion` and `end_where`.
    partitions: HashMap<Partition, (u32, Instant)>,
    /// Crashes per record. Written by `take_list`, removed by `end` and `end_where`.
    records: HashMap<RecordId, (Partition, u32)>,
    /// The records whose last try waits, and since when. Written by `take_list`, removed by `clear_suspicion`.
    last_tries: HashMap<RecordId, Instant>,
    /// The records to settle in tracked partitions before tracking ends. Raised by `take_list`, lowered by `settled`.
    to_track: u32,
    /// The suspected records that have ended since the last list with any. Raised by `end`.
    cleared: usize,
}

impl Suspects {
    pub(super) fn new(limit: u32) -> Self {
        Self {
            limit,
            partitions: HashMap::new(),
            records: HashMap::new(),
            last_tries: HashMap::new(),
            to_track: 0,
            cleared: 0,
        }
    }

    /// Takes over the suspicions of these partitions. Returns the partitions whose calls are tracked from now
    /// on.
    pub(super) fn take_list(&mut self, of: PartitionSet, list: &[Suspicion], now: Instant) -> PartitionSet {
        self.end_where(|partition| of.contains(partition));
        for Suspicion { partition, record, crashes } in list {
            if record.is_none() && crashes::tracking(*crashes, 0, self.limit) == CrashTracking::Tracked {
                self.to_track = self.to_track.max(crashes::tracked_records(*crashes));
            }
            match record {
                None => drop(self.partitions.insert(*partition, (*crashes, now))),
                Some(record) => {
                    self.records.insert(*record, (*partition, *crashes));
                    self.cleared = 0;
                    if crashes::is_last_try(*crashes, self.limit) {
                        self.last_tries.insert(*record, now);
                    }
                }
            }
        }
        of.iter().filter(|partition| self.tracking(*partition, None) != CrashTracking::Usual).collect()
    }

    /// How the call of a record in this partition is tracked.
    pub(super) fn tracking(&self, partition: Partition, record: Option<RecordId>) -> CrashTracking {
        let crashes = record.and_then(|record| self.records.get(&record)).map_or(0, |(_, crashes)| *crashes);
        let partition_crashes =
            self.partitions.get(&partition).filter(|_| self.to_track > 0).map_or(0, |(crashes, _)| *crashes);
        crashes::tracking(partition_crashes, crashes, self.limit)
    }

    /// The crashes of a record that has met too many to be tried again.
    pub(super) fn spent(&self, record: RecordId) -> Option<u32> {
        let crashes = self.records.get(&record).map(|(_, crashes)| *crashes);
        crashes.filter(|crashes| crashes::is_spent(*crashes, self.limit))
    }

    /// The outcome of a record is durable. Returns whether the record was suspected.
    pub(super) fn end(&mut self, record: RecordId) -> bool {
        let was_suspected = !self.records.is_empty() && self.records.remove(&record).is_some();
        self.cleared += usize::from(was_suspected);
        was_suspected
    }

    /// The most suspects that may run at once, if this record is one of them. Zero if it must not run yet.
    pub(super) fn company(&self, record: RecordId) -> usize {
        if self.last_tries.contains_key(&record) {
            return 0;
        }
        let crashes = self.records.get(&record).map_or(0, |(_, crashes)| *crashes);
        crashes::company(crashes, self.limit, self.records.len() + self.cleared, self.cleared)
    }

    /// A record of this partition is settled. Returns whether that ends the tracking of partitions. It does not end
    /// while a record is suspected, which would then be blamed for the crash of an untracked call.
    pub(super) fn settled(&mut self, partition: Partition) -> bool {
        let least = u32::from(!self.records.is_empty());
        let counts = self.to_track > least && self.tracking(partition, None) == CrashTracking::Tracked;
        self.to_track -= u32::from(counts);
        counts && self.to_track == 0
    }

    /// Partitions that were owned for `after` without a crash. They are no longer suspected, and the last tries there may begin.
    pub(super) fn clear_suspicion(&mut self, after: Duration, now: Instant) -> PartitionSet {
        self.last_tries.retain(|_, since| now - *since < after);
        let is_cleared = |(_, (_, since)): &(&Partition, &(u32, Instant))| now - *since >= after;
        let cleared: PartitionSet =
            self.partitions.iter().filter(is_cleared).map(|(partition, _)| *partition).collect();
        self.partitions.retain(|partition, _| !cleared.contains(*partition));
        cleared
    }

    /// Removes the suspicions of partitions that are not owned.
    pub(super) fn end_where(&mut self, closed: impl Fn(Partition) -> bool) {
        self.partitions.retain(|partition, _| !closed(*partition));
        self.records.retain(|_, (partition, _)| !closed(*partition));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suspicion(record: Option<RecordId>, crashes: u32) -> Suspicion {
        Suspicion { partition: Partition::of("a"), record, crashes }
    }

    fn suspects(list: &[Suspicion]) -> (Suspects, PartitionSet) {
        let mut suspects = Suspects::new(3);
        let tracked = suspects.take_list(PartitionSet::ALL, list, Instant::now());
        (suspects, tracked)
    }

    #[tokio::test(start_paused = true)]
    async fn a_partition_is_calm_after_a_while_but_what_a_crash_has_met_stays_suspected() {
        let (mut suspects, tracked) = suspects(&[suspicion(None, 2), suspicion(Some(7), 1)]);
        let partition = Partition::of("a");
        assert_eq!(tracked, [partition].into_iter().collect());
        assert_eq!(suspects.tracking(partition, Some(1)), CrashTracking::Tracked);
        let after = Duration::from_secs(60);
        assert!(suspects.clear_suspicion(after, Instant::now()).is_empty());
        tokio::time::advance(after).await;
        assert_eq!(suspects.clear_suspicion(after, Instant::now()), tracked);
        assert_eq!(suspects.tracking(partition, Some(1)), CrashTracking::Usual);
        assert_eq!(suspects.tracking(partition, Some(7)), CrashTracking::Alone);
        assert!(suspects.end(7) && !suspects.end(7));
        assert_eq!(suspects.tracking(partition, Some(7)), CrashTracking::Usual);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_list_replaces_the_old_one() {
        let (mut suspects, _) = suspects(&[suspicion(None, 2), suspicion(Some(7), 3)]);
        assert_eq!(suspects.spent(7), Some(3));
        assert!(suspects.take_list(PartitionSet::ALL, &[], Instant::now()).is_empty());
        assert_eq!(suspects.spent(7), None);
    }

    #[tokio::test(start_paused = true)]
    async fn tracking_ends_after_enough_records_unless_one_is_suspected() {
        let (partition, enough) = (Partition::of("a"), crashes::tracked_records(2));
        let (mut suspects, _) = suspects(&[suspicion(None, 2), suspicion(Some(7), 1)]);
        assert!((0..2 * enough).all(|_| !suspects.settled(partition)));
        assert_eq!(suspects.tracking(partition, Some(1)), CrashTracking::Tracked);
        assert!(suspects.end(7) && suspects.settled(partition));
        assert_eq!(suspects.tracking(partition, Some(1)), CrashTracking::Usual);

        suspects.take_list(PartitionSet::ALL, &[suspicion(None, 2)], Instant::now());
        assert_eq!((1..=enough).find(|_| suspects.settled(partition)), Some(enough));
    }
}
