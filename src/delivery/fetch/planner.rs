//! The planner decides when to fetch, what, and how many records. No async, no IO; the time is an argument.

mod outcome;

use std::time::Duration;

use tokio::time::Instant;

use super::{
    budget::{Blocked, Budget, FetchBudget, FetchStep},
    due::DueRead,
    head_search::HeadSearch,
    lookahead::Round,
    poll_backoff::PollBackoff,
    range_search::RangeSearch,
    request::{FetchRequest, Kind},
    stop_reads::StopReads,
    withheld::Withheld,
};
use crate::{
    delivery::{
        ERROR_PAUSE,
        config::DeliveryConfig,
        scope::{Keys, partitions_of},
        timers::Timers,
        work::{FetchStart, InMemory},
    },
    model::{
        instance::{Generation, InstanceId},
        name::Name,
    },
    partition::{Partition, PartitionSet},
    rules::fetch::{horizon::Server, scan_plan::Readings, slices::Slices},
    state::{context::InstanceContext, ownership::Ownership, status::ListenState},
    store::Handlers,
};

/// Plans the fetches of one instance.
pub(crate) struct Planner {
    poll_interval: Duration,
    has_tenants: bool,
    /// How memory is shared. Changed by most calls.
    budget: Budget,
    /// The low watermark: the id from which pending records are read. Moved on by fetches and settles.
    readings: Readings,
    /// The partitions whose stops are known. Written by `begin_part`, `answered` and `read_stops_again`.
    stop_reads: StopReads,
    /// When a fetch is due by itself. Written by `due_in`, `pause` and `fire`.
    timers: Timers,
    /// When to fetch records of other processes. Written when a fetch of all partitions begins and ends.
    poll_backoff: PollBackoff,
    /// The number of the first partition of the next fetch: the one behind the last record of the last fetch.
    turn: u8,
    /// The same for due records, for each [`Kind`] of fetch. Set by `answered`.
    due_turns: [u8; Kind::COUNT],
    /// The partitions whose due records the last fetch of all partitions had no time for. Set by `answered`.
    due_unread: PartitionSet,
    due_slices: Slices,
    /// Whether a fetch of all partitions is wanted. Set by events, cleared when such a fetch begins.
    wanted: bool,
    /// Whether a fetch of due records is wanted. Set by events, cleared when a fetch of all partitions
    /// begins.
    due_wanted: bool,
    /// Whether due records may have been left out behind pending ones. Moved on by `answered`.
    withheld: Withheld,
    /// Partitions where a record below the watermark may be pending. Added by events, taken by `begin_all`.
    missed: PartitionSet,
    /// The partitions in which polls search for the head. Moved on by polls.
    head_search: HeadSearch,
    /// Replaces their search while a handler is left out.
    range_search: RangeSearch,
    /// When the last fetch began, rounds aside. Set by `next`.
    began: Instant,
    /// Whether fetches leave out paused handlers. Set by `leave_out`.
    any_paused: bool,
    /// Whether the last fetch of all partitions left out any handler. Set by `begin_all`.
    leaves_out: bool,
}

impl Planner {
    pub(crate) fn new(
        config: &DeliveryConfig,
        instance: InstanceId,
        listen_state: ListenState,
        now: Instant,
    ) -> Self {
        Self {
            poll_interval: config.poll_interval,
            has_tenants: config.tenant_separator.is_some(),
            budget: Budget::new(config.clone(), now),
            readings: Readings::default(),
            stop_reads: StopReads::none(),
            timers: Timers::new(instance, config.poll_interval, now),
            poll_backoff: PollBackoff::new(listen_state),
            turn: 0,
            due_turns: [0; Kind::COUNT],
            due_unread: PartitionSet::EMPTY,
            due_slices: Slices::default(),
            wanted: true,
            due_wanted: true,
            withheld: Withheld::Nothing,
            missed: PartitionSet::EMPTY,
            head_search: HeadSearch::default(),
            range_search: RangeSearch::default(),
            began: now,
            any_paused: false,
            leaves_out: false,
        }
    }

    /// There may be records that the last fetch has not seen.
    pub(crate) fn want(&mut self) {
        self.wanted = true;
        self.poll_backoff.ask();
        self.budget.news();
    }

    /// These handlers are paused now. A resumed one has records below the watermark.
    pub(crate) fn leave_out(&mut self, paused: &[Name]) {
        for id in paused {
            self.budget.cool_handler(&Handlers::Only(id.clone()));
        }
        (self.any_paused, self.missed, self.due_wanted) = (!paused.is_empty(), PartitionSet::ALL, true);
    }

    /// A record may be due.
    pub(crate) fn want_due(&mut self) {
        self.due_wanted = true;
    }

    /// A record is due after this pause.
    pub(crate) fn due_in(&mut self, pause: Duration, now: Instant) {
        self.timers.due_in(pause, now);
    }

    /// A record of these partitions below the watermark may be pending.
    pub(crate) fn mark_missed(&mut self, partitions: PartitionSet) {
        self.missed = self.missed.union(partitions);
    }

    /// Another process may have repaired a record. Idle polls would find it by a fetch by partition, but make none while a
    /// handler is left out, because each would cross its backlog.
    pub(crate) fn cluster_changed(&mut self) {
        if self.leaves_out {
            self.range_search.want();
            self.want();
        }
    }

    /// The stops of these keys are to be read again: they may have changed.
    pub(crate) fn read_stops_again(&mut self, keys: Keys) {
        self.budget.stops_change(partitions_of(&keys));
        self.stop_reads.again(keys);
    }

    /// The number of keys whose stops wait for the next fetch.
    pub(crate) fn stops_to_read(&self) -> usize {
        self.stop_reads.waiting()
    }

    /// Lanes were released in these partitions.
    pub(crate) fn released(&mut self, partitions: PartitionSet) {
        self.budget.released(partitions);
    }

    /// The database has failed: no fetch begins for a while.
    pub(crate) fn pause(&mut self, now: Instant) {
        self.timers.pause(ERROR_PAUSE, now);
    }

    /// Sets whether fetches in id order, which serve only the oldest backlog, leave half of memory to the lookahead.
    pub(crate) fn leave_room(&mut self, is_contended: bool) {
        self.budget.leave_room(is_contended);
    }

    /// Queues were cut in these partitions.
    pub(crate) fn queues_cut(&mut self, partitions: PartitionSet) {
        self.budget.cut(partitions);
    }

    /// Memory is full, and no queue is long. `handlers` has the number and the id of each handler,
    /// `in_memory` its places in memory by number. From now on those with the most records are fetched by themselves.
    /// Returns the numbers of the handlers that are to be cut, and to how many records each.
    pub(crate) fn cut_handlers<'a>(
        &mut self,
        handlers: impl Iterator<Item = (usize, &'a str)>,
        in_memory: impl Fn(usize) -> usize,
        now: Instant,
    ) -> (Vec<usize>, usize) {
        self.budget.cut_handlers(handlers, in_memory, now)
    }

    /// Some partitions may not be owned any more.
    pub(crate) fn close(&mut self, is_open: impl Fn(Partition) -> bool) {
        self.budget.close(is_open);
    }

    pub(crate) fn settle_begins(&mut self) {
        self.readings.settle_begins();
    }

    /// This many writes wait for the database, and the last settle took this long.
    pub(crate) fn settling(&mut self, (writes, took): (usize, Duration)) {
        self.budget.sizing.settling(writes, took);
    }

    /// A settle has ended. `number`: the number of its transaction, and the server of that transaction.
    pub(crate) fn settle_ends(&mut self, number: Option<(i64, Server)>) {
        self.readings.settle_ends(number);
    }

    /// Whether records of a partition may be admitted: its stops were read in this generation.
    pub(crate) fn stops_are_read(&self, partition: Partition, generation: Generation) -> bool {
        self.stop_reads.are_read(partition, generation)
    }

    pub(crate) fn may_fetch(&self, now: Instant) -> bool {
        self.timers.may_fetch(now)
    }

    /// What to do next. `of_handler` gives the places in memory of a handler by its number.
    pub(crate) fn next(
        &mut self,
        in_memory: InMemory,
        of_handler: impl Fn(usize) -> usize,
        ownership: &Ownership,
        now: Instant,
    ) -> FetchStep {
        if !self.timers.may_fetch(now) {
            return FetchStep::Wait;
        }
        self.began = now;
        self.budget.next_step(in_memory, of_handler, self.wanted || self.due_wanted, ownership, now)
    }

    /// Where records may be hidden by a backlog. `None` also while no fetch may begin.
    pub(crate) fn blocked(
        &self,
        in_memory: InMemory,
        of_handler: impl Fn(usize) -> usize,
        now: Instant,
    ) -> Option<Blocked> {
        let blocked = self.budget.blocked(in_memory, of_handler, self.wanted || self.due_wanted);
        blocked.filter(|_| self.timers.may_fetch(now))
    }

    pub(crate) fn begin_all(
        &mut self,
        budget: FetchBudget,
        start: FetchStart,
        context: &InstanceContext,
    ) -> FetchRequest {
        let mut request = self.begin_part(budget, start, context);
        // Records whose stops will not be known could not be admitted, and would crowd out the others.
        if self.stop_reads.is_behind() {
            request.partitions = request.partitions.without(request.stops.partitions);
        }
        self.leaves_out = request.handlers != Handlers::Every || self.any_paused;
        if !self.leaves_out && std::mem::take(&mut self.range_search).is_active() {
            self.missed = PartitionSet::ALL;
        }
        let missed = std::mem::take(&mut self.missed);
        // Missed records are in the table already, although the version of the database stays the same.
        let version = self.poll_backoff.version.filter(|_| missed.is_empty());
        let reading = self.readings.begin(request.partitions, missed, self.leaves_out).into();
        let asked = self.poll_backoff.begin();
        request.kind = Kind::All { reading, asked, version };
        request.search = self.range_search.begin(asked);
        let unread = if self.due_wanted { PartitionSet::ALL } else { self.due_unread };
        let partitions = request.partitions.iter().filter(|partition| unread.contains(*partition)).collect();
        request.due = (!unread.is_empty()).then(|| self.due_read(&request.kind, partitions, self.leaves_out));
        (self.wanted, self.due_wanted) = (false, false);
        request
    }

    pub(crate) fn begin_round(
        &mut self,
        round: Round,
        budget: FetchBudget,
        start: FetchStart,
        context: &InstanceContext,
    ) -> FetchRequest {
        let reads_due = round.reads_due;
        let kind = Kind::Lookahead(Box::new(Round { slices: self.due_slices, ..round }));
        let due = reads_due.then(|| self.due_read(&kind, budget.partitions, true));
        FetchRequest { kind, due, ..self.begin_part(budget, start, context) }
    }

    fn due_read(&self, kind: &Kind, partitions: PartitionSet, in_slices: bool) -> DueRead {
        DueRead {
            partitions,
            first: self.due_turns[kind.number()],
            slices: in_slices.then_some(self.due_slices),
        }
    }

    /// No other fetch covers a part, so this one brings its due records too. The other kinds build on it.
    pub(crate) fn begin_part(
        &mut self,
        budget: FetchBudget,
        start: FetchStart,
        context: &InstanceContext,
    ) -> FetchRequest {
        let ownership = context.ownership();
        let stops = self.stop_reads.begin(budget.partitions, ownership);
        self.mark_missed(stops.partitions);
        FetchRequest {
            kind: Kind::Part,
            seq: start.seq,
            began: context.clock().now(),
            partitions: budget.partitions,
            first: self.turn,
            // A part that was not read whole could not count as exhausted.
            due: Some(self.due_read(&Kind::Part, budget.partitions, false)),
            search: None,
            generations: stops
                .partitions
                .iter()
                .filter_map(|p| Some((p, ownership.generation(p)?)))
                .collect(),
            stops,
            skip: start.skip,
            limit: budget.limit,
            bytes: self.budget.sizing.bytes(start.bytes),
            handlers: budget.handlers,
        }
    }

    /// When to call [`Planner::fire`].
    pub(crate) fn next_timer(&self, now: Instant) -> Instant {
        let others = [self.poll_backoff.next(), self.budget.next_news()].into_iter().flatten();
        others.fold(self.timers.next(self.wanted, now), Instant::min)
    }

    /// Takes the timers whose time has come. Returns whether one of them is a poll.
    pub(crate) fn fire(&mut self, in_memory: usize, now: Instant) -> bool {
        self.wanted |= self.poll_backoff.fire(now);
        self.budget.fire(now);
        let fired = self.timers.fire(now);
        if fired.due {
            self.due_wanted = true;
            // No reason is known, so the fetch counts as one that this process has not asked for.
            let asked = self.poll_backoff.is_asked();
            self.want();
            self.poll_backoff.asked_only(asked);
        }
        let Some(polls) = fired.poll else { return false };
        // Other processes can make a record pending below the watermark: by a repair, or by an insert with an
        // id of their own. No event tells of it, so a poll searches for it from time to time.
        self.range_search.poll();
        if self.leaves_out {
            if HeadSearch::is_due_while_busy(polls) && in_memory > 0 {
                self.range_search.want();
            }
            return true;
        }
        match self.head_search.next(polls, in_memory > 0) {
            Some(all) if all == PartitionSet::ALL && in_memory == 0 && self.head_search.timed => {
                self.readings.fetch_by_partition_next();
            }
            next => self.mark_missed(next.unwrap_or(PartitionSet::EMPTY)),
        }
        true
    }
}

#[cfg(test)]
mod tests;
