//! The writes that wait for the settler.
//!
//! No outcome is stored before an earlier one of its lane, or a replay would not be a suffix of the lane. If a write is
//! refused or its row is locked, the later writes of its lane therefore wait with it, and are given up with it.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::unwritable::UnwritableLane;
use crate::delivery::{
    work::{Batch, LaneId, Write},
    writes::SETTLE_LIMIT,
};

/// The writes that are not durable yet, without the batch that the settler has.
#[derive(Default)]
pub(crate) struct SettleQueue {
    /// The writes of the lanes that are not unwritable.
    waiting: Batch,
    unwritable: BTreeMap<LaneId, UnwritableLane>,
    /// The number of new writes in the settle in flight, and its start.
    in_flight: Option<(usize, Instant)>,
    /// The duration of the last settle.
    took: Duration,
}

/// What the end of a settle means for the lanes.
#[derive(Default)]
pub(crate) struct SettleEnd {
    pub(crate) stored: Batch,
    /// The lanes that are unwritable from now on, and those that no longer are.
    pub(crate) unwritable: Vec<LaneId>,
    pub(crate) resumed: Vec<LaneId>,
}

impl SettleQueue {
    pub(crate) fn push(&mut self, write: Write) {
        match self.unwritable.get_mut(&write.origin.lane) {
            Some(lane) => lane.writes.push(write),
            None => self.waiting.push(write),
        }
    }

    /// Begins a settle of the oldest writes and of the unwritable ones that are due, if there are any.
    pub(crate) fn next_batch(&mut self, now: Instant) -> Option<Batch> {
        let mut batch = if self.waiting.len() == 0 {
            Batch::default()
        } else if self.waiting.len() <= SETTLE_LIMIT {
            // The next batch is likely to be about as large.
            let next = self.waiting.of_this_size();
            std::mem::replace(&mut self.waiting, next)
        } else {
            Batch {
                settlements: self.waiting.settlements.drain(..SETTLE_LIMIT).collect(),
                origins: self.waiting.origins.drain(..SETTLE_LIMIT).collect(),
            }
        };
        let new = batch.len();
        if self.next_retry().is_some_and(|at| at <= now) {
            for lane in self.unwritable.values_mut() {
                // All locked lanes share one probe.
                if lane.next_try().is_some_and(|at| at <= now || !lane.is_refused()) {
                    lane.retry_at = None;
                    lane.writes.drain(..).for_each(|write| batch.push(write));
                }
            }
        }
        self.in_flight = (batch.len() > 0).then_some((new, now));
        self.in_flight.map(|_| batch)
    }

    /// Ends the settle. `unwritten` has the index from which on the writes of a lane were not stored.
    pub(crate) fn end(
        &mut self,
        batch: Batch,
        unwritten: &BTreeMap<LaneId, usize>,
        now: Instant,
    ) -> SettleEnd {
        let began = self.in_flight.take().map_or(now, |(_, began)| began);
        if unwritten.is_empty() && self.unwritable.is_empty() {
            self.took = now - began;
            return SettleEnd { stored: batch, ..SettleEnd::default() };
        }
        let (mut end, mut failed) = (SettleEnd::default(), BTreeMap::<LaneId, Vec<Write>>::new());
        for (index, write) in batch.writes().enumerate() {
            if unwritten.get(&write.origin.lane).is_some_and(|first| index >= *first) {
                failed.entry(write.origin.lane).or_default().push(write);
            } else {
                end.stored.push(write);
            }
        }
        for (lane, writes) in failed {
            end.unwritable.extend((!self.unwritable.contains_key(&lane)).then_some(lane));
            self.unwritable
                .entry(lane)
                .or_insert_with(|| UnwritableLane::new(now))
                .failed(writes, began, now);
        }
        std::mem::take(&mut self.waiting).writes().for_each(|write| self.push(write));
        for (id, lane) in self.unwritable.extract_if(.., |_, lane| lane.retry_at.is_none()) {
            end.resumed.push(id);
            lane.writes.into_iter().for_each(|write| self.waiting.push(write));
        }
        end
    }

    pub(crate) fn writes_of(&self, lane: LaneId) -> &[Write] {
        self.unwritable.get(&lane).map_or(&[], |lane| &lane.writes)
    }

    /// The writes that wait only for the database, and the duration of the last settle without unwritable lanes.
    pub(crate) fn load(&self) -> (usize, Duration) {
        (self.waiting.len() + self.in_flight.map_or(0, |(writes, _)| writes), self.took)
    }

    /// Takes the unwritable writes of partitions that are being handed over, after a `wait` for locks. A lane that
    /// `is_running` stays until the outcomes of its calls have joined them.
    pub(crate) fn give_up(
        &mut self,
        wait: Duration,
        is_running: impl Fn(LaneId) -> bool,
    ) -> Vec<(LaneId, Vec<Write>)> {
        let over = self.unwritable.extract_if(.., |id, lane| {
            lane.limit_drain(wait);
            lane.is_over() && !is_running(*id)
        });
        over.map(|(id, lane)| (id, lane.writes)).collect()
    }

    /// Whether a refused write is still not durable.
    pub(crate) fn has_refused(&self) -> bool {
        self.unwritable.values().any(UnwritableLane::is_refused)
    }

    /// When the next try of an unwritable lane is due. `None` during a settle, whose end comes first.
    pub(crate) fn next_retry(&self) -> Option<Instant> {
        self.unwritable
            .values()
            .filter_map(UnwritableLane::next_try)
            .min()
            .filter(|_| self.in_flight.is_none())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        delivery::{fixtures, work::Origin},
        model::{
            instance::Generation,
            record::{Change, RecordId, Settlement},
        },
        partition::{Partition, PartitionSet},
        state::ownership::Ownership,
    };

    const WAIT: Duration = Duration::from_secs(5);

    fn write(ownership: &Ownership, id: RecordId, lane: u32) -> Write {
        let settlement = Settlement { id, event: None, failures: 0, change: Change::Complete };
        let permit = ownership.permit(Partition::of("a"));
        Write { settlement, origin: Origin { lane: LaneId(lane), permit, is_locked: false } }
    }

    /// A settle that stores nothing of lane 0.
    fn fail(queue: &mut SettleQueue, is_locked: bool, now: Instant) {
        let mut batch = queue.next_batch(now).unwrap();
        batch.origins[0].is_locked = is_locked;
        queue.end(batch, &[(LaneId(0), 0)].into(), now);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(64) })]

        /// Each step pushes `step % 9` writes during a settle, which refuses those whose id the step divides. The last steps
        /// refuse nothing.
        #[test]
        fn every_write_is_settled_once_in_the_order_of_its_lane(steps in prop::collection::vec(1_i64..9, 1..40)) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
            runtime.unwrap().block_on(async {
                let ownership = fixtures::owning_all();
                let (mut queue, mut now, mut pushed) = (SettleQueue::default(), Instant::now(), 0);
                let mut settled = Vec::new();
                for step in steps.iter().copied().chain([9_000; 20]) {
                    let batch = queue.next_batch(now).unwrap_or_default();
                    for _ in 0..step % 9 {
                        pushed += 1;
                        queue.push(write(&ownership, pushed, pushed as u32 % 3));
                    }
                    let refused = (0..batch.len()).rev().filter(|at| batch.settlements[*at].id % step == 0);
                    let unwritten = refused.map(|at| (batch.origins[at].lane, at)).collect();
                    settled.extend(queue.end(batch, &unwritten, now).stored.settlements.iter().map(|one| one.id));
                    assert!(queue.give_up(WAIT, |_| false).is_empty(), "nothing is given up while it is owned");
                    now = queue.next_retry().unwrap_or(now);
                }
                for lane in 0..3 {
                    let is_of_lane = |id: &RecordId| id % 3 == lane;
                    assert!(settled.iter().copied().filter(is_of_lane).eq((1..=pushed).filter(is_of_lane)), "{settled:?}");
                }
                assert_eq!(ownership.permits_out(), 0);
            });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_write_backs_off_and_a_locked_one_does_not() {
        for (is_locked, expected) in [(false, [1, 2, 4, 8, 16, 32, 60, 60]), (true, [1; 8])] {
            let (mut queue, mut now) = (SettleQueue::default(), Instant::now());
            queue.push(write(&fixtures::owning_all(), 1, 0));
            for pause in expected {
                fail(&mut queue, is_locked, now);
                assert!(queue.next_batch(now).is_none(), "it waits for its time");
                now += Duration::from_secs(pause);
                assert_eq!((queue.next_retry(), queue.has_refused()), (Some(now), !is_locked));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_is_given_up_with_the_outcomes_of_the_calls_in_flight() {
        let (ownership, mut queue) = (fixtures::owning_all(), SettleQueue::default());
        let in_flight = write(&ownership, 2, 0);
        queue.push(write(&ownership, 1, 0));
        fail(&mut queue, false, Instant::now());
        ownership.grant(&[(Partition::of("a"), Generation(9))]);
        assert!(queue.give_up(WAIT, |_| true).is_empty() && queue.next_retry().is_none());
        queue.push(in_flight);
        assert_eq!(queue.give_up(WAIT, |_| false)[0].1.len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_drain_waits_for_a_lock_but_not_for_a_refusal() {
        for (is_locked, waited) in [(true, WAIT), (false, Duration::ZERO)] {
            let (ownership, mut queue, mut now) =
                (fixtures::owning_all(), SettleQueue::default(), Instant::now());
            queue.push(write(&ownership, 1, 0));
            ownership.drain(PartitionSet::ALL);
            while queue.give_up(WAIT, |_| false).is_empty() {
                now = queue.next_retry().unwrap_or(now);
                fail(&mut queue, is_locked, now);
            }
            assert_eq!(now - Instant::now(), waited);
        }
    }
}
