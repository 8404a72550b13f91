//! The planner decides when to fetch, what, and how many records. No async, no IO; the time is an argument.

mod ahead;
mod outcome;

use std::time::Duration;

use tokio::time::Instant;

use super::{
    budget::{Budget, BudgetStep, FetchBudget, Wanted},
    head_search::HeadSearch,
    listening::Listening,
    query::{FetchRequest, Turn},
    stop_reads::StopReads,
    withheld::Withheld,
};
use crate::{
    delivery::{
        ERROR_PAUSE,
        config::DeliveryConfig,
        scope::{Keys, partitions_of},
        timers::Timers,
    },
    model::{
        instance::{Generation, InstanceId},
        name::Name,
        record::RecordId,
    },
    partition::{Partition, PartitionSet},
    rules::{horizon::Server, reading::Readings},
    state::{ownership::Ownership, vitals::ListenState},
    store::Handlers,
};

/// What the planner asks of the dispatcher.
pub(in crate::delivery) enum Step {
    /// Begin this fetch.
    Fetch(Begin),
    /// Cut queues of at least this many records to half of it, then ask [`Planner::next`] again.
    CutQueues(usize),
    /// Wait for the next event.
    Wait,
}

/// A fetch that is to begin, and its limit of payload bytes.
pub(in crate::delivery) struct Begin(FetchBudget, usize);

/// Plans the fetches of one instance.
pub(in crate::delivery) struct Planner {
    /// Never changes.
    poll_interval: Duration,
    /// How memory is shared. Changed by most calls.
    budget: Budget,
    /// The low watermark: the id from which pending records are read. Moved on by fetches and settles.
    readings: Readings,
    /// The partitions whose stops are known. Written by `begin`, `answered` and `read_stops_again`.
    stop_reads: StopReads,
    /// When a fetch is due by itself. Written by `due_in`, `pause` and `fire`.
    timers: Timers,
    /// When to fetch records of other processes. Written when a fetch of all partitions begins and ends.
    listening: Listening,
    /// The number of the first partition of the next fetch: the one behind the last record of the last fetch.
    turn: u8,
    /// The same for due records, in fetches of all partitions and in those of a part. Set by `answered`.
    due_turns: [u8; 2],
    /// Whether a fetch of all partitions is wanted. Set by events, cleared when such a fetch begins.
    wanted: bool,
    /// Whether a fetch of due records is wanted. Set by events, cleared when a fetch of all partitions
    /// begins.
    due_wanted: bool,
    /// Whether due records may have been left out behind pending ones. Moved on by `answered`.
    withheld: Withheld,
    /// Whether something has happened that the last fetch cannot have seen. Set by events, cleared when a
    /// fetch begins.
    news: bool,
    /// Partitions where a record below the watermark may be pending. Added by events, taken when a fetch
    /// begins.
    missed: PartitionSet,
    /// The partitions in which polls search for the head. Moved on by polls.
    head_search: HeadSearch,
    /// When the last fetch began. Set by `begin`.
    began: Instant,
    /// Whether fetches leave out paused handlers. Set by `leave_out`.
    any_paused: bool,
}

impl Planner {
    pub(in crate::delivery) fn new(
        config: &DeliveryConfig,
        instance: InstanceId,
        listen_state: ListenState,
        now: Instant,
    ) -> Self {
        Self {
            poll_interval: config.poll_interval,
            budget: Budget::new(config.clone(), now),
            readings: Readings::default(),
            stop_reads: StopReads::none(),
            timers: Timers::new(instance, config.poll_interval, now),
            listening: Listening::new(listen_state),
            turn: 0,
            due_turns: [0; 2],
            wanted: true,
            due_wanted: true,
            withheld: Withheld::Nothing,
            news: true,
            missed: PartitionSet::EMPTY,
            head_search: HeadSearch::default(),
            began: now,
            any_paused: false,
        }
    }

    /// There may be records that the last fetch has not seen.
    pub(in crate::delivery) fn want(&mut self) {
        (self.wanted, self.news) = (true, true);
        self.listening.ask();
        self.budget.news();
    }

    /// These handlers are paused now. A resumed one has records below the watermark.
    pub(in crate::delivery) fn leave_out(&mut self, paused: &[Name]) {
        for id in paused {
            self.budget.cool_handler(&Handlers::Only(id.clone()));
        }
        (self.any_paused, self.missed, self.due_wanted) = (!paused.is_empty(), PartitionSet::ALL, true);
    }

    /// A record may be due.
    pub(in crate::delivery) fn want_due(&mut self) {
        self.due_wanted = true;
    }

    /// A record is due after this pause.
    pub(in crate::delivery) fn due_in(&mut self, pause: Duration, now: Instant) {
        self.timers.due_in(pause, now);
    }

    /// A record of these partitions below the watermark may be pending.
    pub(in crate::delivery) fn mark_missed(&mut self, partitions: PartitionSet) {
        self.missed = self.missed.union(partitions);
    }

    /// The stops of these keys are to be read again: they may have changed.
    pub(in crate::delivery) fn read_stops_again(&mut self, keys: Keys) {
        self.budget.stops_change(partitions_of(&keys));
        self.stop_reads.again(keys);
    }

    /// The number of keys whose stops wait for the next fetch.
    pub(in crate::delivery) fn stops_to_read(&self) -> usize {
        self.stop_reads.waiting()
    }

    /// Lanes were released in these partitions.
    pub(in crate::delivery) fn released(&mut self, partitions: PartitionSet) {
        self.budget.released(partitions);
    }

    /// The database has failed: no fetch begins for a while.
    pub(in crate::delivery) fn pause(&mut self, now: Instant) {
        self.timers.pause(ERROR_PAUSE, now);
    }

    /// Queues were cut in these partitions.
    pub(in crate::delivery) fn queues_cut(&mut self, partitions: PartitionSet) {
        self.budget.cut(partitions);
    }

    /// Memory is full, and no queue is long. `handlers` has the number and the id of each handler,
    /// `in_memory` its places in memory by number. From now on those with the most records are fetched by themselves.
    /// Returns the numbers of the handlers that are to be cut, and to how many records each.
    pub(in crate::delivery) fn cut_handlers<'a>(
        &mut self,
        handlers: impl Iterator<Item = (usize, &'a str)>,
        in_memory: impl Fn(usize) -> usize,
        now: Instant,
    ) -> (Vec<usize>, usize) {
        self.budget.cut_handlers(handlers, in_memory, now)
    }

    /// Some partitions may not be owned any more.
    pub(in crate::delivery) fn close(&mut self, is_open: impl Fn(Partition) -> bool) {
        self.budget.close(is_open);
    }

    pub(in crate::delivery) fn settle_begins(&mut self) {
        self.readings.settle_begins();
    }

    /// This many writes wait for the database, and the last settle took this long.
    pub(in crate::delivery) fn settling(&mut self, (writes, took): (usize, Duration)) {
        self.budget.sizing.settling(writes, took);
    }

    /// A settle has ended. `number`: the number of its transaction, and the server of that transaction.
    pub(in crate::delivery) fn settle_ends(&mut self, number: Option<(i64, Server)>) {
        self.readings.settle_ends(number);
    }

    /// Whether records of a partition may be admitted: its stops were read in this generation.
    pub(in crate::delivery) fn stops_are_read(&self, partition: Partition, generation: Generation) -> bool {
        self.stop_reads.are_read(partition, generation)
    }

    /// What to do next. The arguments are the records and payload bytes in memory, and the places of a
    /// handler by number.
    pub(in crate::delivery) fn next(
        &mut self,
        in_memory: (usize, usize),
        of_handler: impl Fn(usize) -> usize,
        ownership: &Ownership,
        now: Instant,
    ) -> Step {
        if !self.timers.may_fetch(now) {
            return Step::Wait;
        }
        let wanted = Wanted { at_all: self.wanted || self.due_wanted, news: self.news };
        match self.budget.next_step(in_memory, of_handler, wanted, ownership, now) {
            BudgetStep::Fetch(budget) => Step::Fetch(Begin(budget, self.budget.sizing.bytes(in_memory.1))),
            BudgetStep::CutQueues(share) => Step::CutQueues(share),
            BudgetStep::Wait => Step::Wait,
        }
    }

    /// Begins the fetch with number `seq`; `skip` has the records in memory.
    pub(in crate::delivery) fn begin(
        &mut self,
        Begin(FetchBudget { partitions, handlers, limit, part }, bytes): Begin,
        (seq, skip): (u64, Vec<RecordId>),
        ownership: &Ownership,
        now: Instant,
    ) -> FetchRequest {
        self.began = now;
        let stops = self.stop_reads.begin(partitions, ownership);
        let generations =
            stops.partitions.iter().filter_map(|p| Some((p, ownership.generation(p)?))).collect();
        self.budget.begin(partitions, &handlers);
        // Records whose stops will not be known could not be admitted, and would crowd out the others.
        let is_behind = self.stop_reads.is_behind() && !part;
        let partitions = if is_behind { partitions.without(stops.partitions) } else { partitions };
        let missed = std::mem::take(&mut self.missed).union(stops.partitions);
        if !missed.is_empty() {
            // Missed records are in the table already, although the version of the database stays the same.
            self.listening.version = None;
        }
        let reading = self.readings.begin(partitions, missed, handlers != Handlers::Every || self.any_paused);
        // A part is not covered by any other fetch, so its fetch brings its due records too.
        let due = self.due_wanted || part;
        self.news = false;
        // After the fetch of a part, the fetch of all partitions is still wanted.
        let mut asked = true;
        if !part {
            (self.wanted, self.due_wanted) = (false, false);
            asked = self.listening.begin();
        }
        FetchRequest {
            seq,
            began: ownership.clock().now(),
            turn: Turn { partitions, first: self.turn },
            stops,
            generations,
            due,
            due_from: self.due_turns[usize::from(part)],
            asked,
            version: self.listening.version,
            skip,
            limit,
            bytes,
            handlers,
            part,
            reading,
            round: None,
        }
    }

    /// When to call [`Planner::fire`].
    pub(in crate::delivery) fn next_timer(&self, now: Instant) -> Instant {
        let others = [self.listening.next(), self.budget.next_news()].into_iter().flatten();
        others.fold(self.timers.next(self.wanted, now), Instant::min)
    }

    /// Takes the timers whose time has come. Returns whether one of them is a poll.
    pub(in crate::delivery) fn fire(&mut self, in_memory: usize, now: Instant) -> bool {
        self.wanted |= self.listening.fire(now);
        self.budget.fire(now);
        let fired = self.timers.fire(now);
        if fired.due {
            self.due_wanted = true;
            // No reason is known, so the fetch counts as one that this process has not asked for.
            let asked = self.listening.is_asked();
            self.want();
            self.listening.asked_only(asked);
        }
        let Some(polls) = fired.poll else { return false };
        // Other processes can make a record pending below the watermark: by a repair, or by an insert with an
        // id of their own. No event tells of it, so a poll searches for it from time to time.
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
