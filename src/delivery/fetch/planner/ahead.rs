//! The planner's part in a lookahead. Such a fetch reads stops and due records like any other, but says nothing about
//! which pending records are left.

use tokio::time::Instant;

use super::Planner;
use crate::{
    delivery::fetch::{
        budget::Blocked,
        lookahead::Round,
        query::{FetchRequest, Turn},
    },
    model::record::RecordId,
    partition::PartitionSet,
    state::ownership::Ownership,
    store::Handlers,
};

impl Planner {
    /// Where records may be hidden by a backlog. `None` also while no fetch may begin.
    pub(in crate::delivery) fn blocked(
        &self,
        in_memory: (usize, usize),
        of_handler: impl Fn(usize) -> usize,
        now: Instant,
    ) -> Option<Blocked> {
        let blocked = self.budget.blocked(in_memory, of_handler, self.wanted || self.due_wanted);
        blocked.filter(|_| self.timers.may_fetch(now))
    }

    /// Begins the fetch of a round, with number `seq`; `skip` has the records in memory, and `bytes` their size.
    pub(in crate::delivery) fn begin_round(
        &mut self,
        round: Round,
        (partitions, handlers, limit): (PartitionSet, Handlers, usize),
        ((seq, skip), bytes): ((u64, Vec<RecordId>), usize),
        ownership: &Ownership,
    ) -> FetchRequest {
        let stops = self.stop_reads.begin(partitions, ownership);
        let generations =
            stops.partitions.iter().filter_map(|p| Some((p, ownership.generation(p)?))).collect();
        self.mark_missed(stops.partitions);
        FetchRequest {
            seq,
            began: ownership.clock().now(),
            turn: Turn { partitions, first: self.turn },
            stops,
            generations,
            due: round.reads_due(),
            due_from: self.due_turns[1],
            asked: true,
            version: None,
            skip,
            limit,
            bytes: self.budget.sizing.bytes(bytes),
            handlers,
            part: true,
            reading: self.readings.begin(partitions, PartitionSet::EMPTY, true),
            round: Some(round),
        }
    }
}
