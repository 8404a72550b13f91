//! One lane in memory: its queue, its run, its stop.

use std::{sync::Arc, time::Duration};

use super::{stop::StopState, turns::TenantTurns};
use crate::{
    delivery::work::{Item, Items},
    handler::Entry,
    model::record::{Lane, RecordId},
    rules::{
        cluster::handover::{Handlers, bit},
        crashes::CrashTracking,
        fairness::tenants::Tenant,
    },
};

/// A lane in memory. The table writes the name, the hash and the tenant, the stage all other fields.
pub(super) struct LaneState {
    /// Never changes.
    pub(super) name: Lane,
    /// The hash of the name. Never changes.
    pub(super) hash: u64,
    /// Never changes.
    pub(super) tenant: Tenant,
    /// Records that wait for their run, in id order. Added by `admit`, taken by a run, a stop or a cut.
    pub(super) queue: Items,
    /// The handler of its next run, in whose queue a ready lane waits. Set when the lane is offered.
    pub(super) entry: Option<Arc<Entry>>,
    /// Whether a run of the lane is under way. Set by `take`, cleared by the report that ends the run.
    pub(super) running: bool,
    /// The last run. Set by `take`.
    pub(super) taken: Taken,
    /// Whether the lane is in a queue of ready lanes. Set by `becomes_ready`, cleared when the lane is
    /// popped.
    pub(super) ready: bool,
    /// The stop of the lane. Set by the outcome that stops it or by a list, cleared when the lane goes on.
    pub(super) stop: Option<StopState>,
    /// The record that names the lane's release, if its partition was closed during a run. A failure of that run must still
    /// stop the release, or the next owner would continue it. Set by `close`, taken by `stop`.
    pub(super) closed_release: Option<RecordId>,
    /// Writes under way, of its records and of the lane itself.
    pub(super) writes: u32,
    /// Those of the writes that hold a record.
    pub(super) holds: u32,
    /// Those that make a record of a returned type pending. A record admitted meanwhile could overtake that.
    pub(super) recalls: u32,
    /// Whether one of the writes is refused or locked. Meanwhile no record of the lane runs.
    pub(super) is_unwritable: bool,
}

/// The handler and the size of a run, its first record, and when that was fetched.
#[derive(Clone, Copy, Default)]
pub(super) struct Taken {
    pub(super) handler: Handlers,
    pub(super) records: usize,
    pub(super) first: RecordId,
    pub(super) fetched_at: Duration,
}

impl LaneState {
    pub(super) fn new(name: Lane, hash: u64) -> Self {
        Self {
            name,
            hash,
            tenant: Tenant::UNNAMED,
            queue: Items::new(),
            entry: None,
            running: false,
            taken: Taken::default(),
            ready: false,
            stop: None,
            closed_release: None,
            writes: 0,
            holds: 0,
            recalls: 0,
            is_unwritable: false,
        }
    }

    /// Queues a record in id order.
    pub(super) fn insert(&mut self, item: Item) {
        let place = self.queue.iter().rposition(|queued| queued.id() < item.id());
        self.queue.insert(place.map_or(0, |place| place + 1), item);
    }

    /// The id of the first queued record.
    pub(super) fn head(&self) -> Option<RecordId> {
        self.queue.first().map(|item| item.record.delivery.id)
    }

    /// Whether a record with a lower id is queued or runs.
    pub(super) fn has_older(&self, id: RecordId) -> bool {
        self.head().into_iter().chain(self.run().map(|run| run.first)).any(|older| older < id)
    }

    /// The handler of the first queued record, if that is not the handler in `entry`.
    pub(super) fn other_handler(&self) -> Option<usize> {
        let next = self.queue.first()?.handler;
        self.entry.as_ref().is_none_or(|entry| entry.number != next).then_some(next)
    }

    /// Whether the next record of the lane runs by itself, because it is suspected.
    pub(super) fn is_suspected(&self) -> bool {
        self.queue.first().is_some_and(|item| item.tracking != CrashTracking::Usual)
    }

    /// Whether the lane goes on while earlier records of it are about to be held. A record admitted now would
    /// overtake them.
    pub(super) fn would_overtake(&self) -> bool {
        self.stop.is_none() && self.holds > 0
    }

    /// Whether a run must wait for the writes of the lane. Settles keep the order of their writes, but the
    /// transaction of a handler is no settle: it could become durable before the failure of the record before
    /// it.
    pub(super) fn waits_for_writes(&self) -> bool {
        self.writes > 0 && self.entry.as_ref().is_some_and(|entry| entry.form.is_transactional())
    }

    /// Makes the lane ready if it may run. Returns whether it was not ready before.
    pub(super) fn becomes_ready(&mut self, turns: &TenantTurns) -> bool {
        let Some(head) = self.queue.first() else { return false };
        let has_turn = head.tracking != CrashTracking::Alone || turns.is_of(head.record.delivery.id);
        let written = !self.is_unwritable && !self.waits_for_writes();
        let may_run = (self.stop.is_none() || head.stops_lane) && has_turn && written;
        let becomes = !self.running && !self.ready && may_run;
        self.ready |= becomes;
        becomes
    }

    /// Whether a lane that has become ready must wait after all: for an unwritable write, or for a handover.
    pub(super) fn must_wait(&self) -> bool {
        self.is_unwritable || self.queue.first().is_some_and(|item| item.permit.is_barred())
    }

    /// Begins a run. Returns its records, at most `most`, all of one handler.
    pub(super) fn take(&mut self, most: usize) -> Items {
        (self.ready, self.running) = (false, true);
        // A record that stops its lane runs alone, because its outcome decides what follows.
        let most = if self.stop.is_some() || self.is_suspected() { 1 } else { most };
        let handler = self.queue.first().map(|item| item.handler);
        let alike = |item: &&Item| Some(item.handler) == handler && item.tracking == CrashTracking::Usual;
        let most = 1 + self.queue.iter().take(most).skip(1).take_while(alike).count();
        self.taken = Taken {
            handler: handler.map_or(0, bit),
            records: most,
            first: self.head().unwrap_or_default(),
            fetched_at: self.queue.first().map_or(Duration::ZERO, |item| item.fetched_at),
        };
        match most < self.queue.len() {
            true => self.queue.drain(..most).collect(),
            false => std::mem::take(&mut self.queue),
        }
    }

    /// The run in progress, if there is one.
    pub(super) fn run(&self) -> Option<Taken> {
        self.running.then_some(self.taken)
    }

    /// Whether the lane has no record, run or write in memory. It may have a stop.
    pub(super) fn is_idle(&self) -> bool {
        let rests = !self.running && !self.ready && self.writes == 0;
        rests && self.queue.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{delivery::fixtures, model::record::StopReason};

    /// The ids that a run of at most `most` records takes of five, and those that stay.
    fn taken(most: usize, change: impl Fn(&mut LaneState)) -> (Vec<RecordId>, Vec<RecordId>) {
        let ownership = fixtures::owning_all();
        let mut lane = LaneState::new(fixtures::record(1, "a").lane(), 0);
        lane.queue = (1..=5).map(|id| fixtures::item(&ownership, fixtures::record(id, "a"))).collect();
        change(&mut lane);
        let items = lane.take(most);
        assert!(lane.running && !lane.ready && !lane.is_idle());
        let ids = |items: &Items| items.iter().map(|item| item.id()).collect();
        (ids(&items), ids(&lane.queue))
    }

    #[tokio::test(start_paused = true)]
    async fn a_run_takes_the_first_records_and_those_alone_that_need_it() {
        assert_eq!(taken(2, |_| {}), (vec![1, 2], vec![3, 4, 5]));
        assert_eq!(taken(5, |_| {}), (vec![1, 2, 3, 4, 5], vec![]));
        assert_eq!(taken(9, |_| {}), (vec![1, 2, 3, 4, 5], vec![]));
        let stopped = |lane: &mut LaneState| {
            lane.stop = Some(StopState::by_this_instance(1, StopReason::Retrying));
        };
        assert_eq!(taken(9, stopped), (vec![1], vec![2, 3, 4, 5]), "its outcome decides what follows");
        let suspected = |lane: &mut LaneState| lane.queue[0].tracking = CrashTracking::Alone;
        assert_eq!(taken(9, suspected), (vec![1], vec![2, 3, 4, 5]), "it may end the process");
    }
}
