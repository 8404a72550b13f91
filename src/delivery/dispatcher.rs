//! The dispatcher: the one task that knows all stages. Events in, commands out.

mod discards;
mod fetching;
mod handover;
mod lookahead;

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    accounts::Accounts,
    background::{Task, result_of},
    config::DeliveryConfig,
    dispatcher::discards::Discards,
    execute::{Event, ExecContext, Executor, ExecutorSetup},
    fairness::shares::Shares,
    fetch::{Lookahead, Planner},
    lanes::{Effects, Lanes, REVIEWED_AT_ONCE},
    lock_probe::LockProbe,
    outage::{Circuits, Paused},
    settle::{Evicted, SettleQueue, SettleResult, Settler},
    shared_rates::Refills,
    work::{Batch, Write},
};
use crate::{
    handler::Registry,
    model::instance::InstanceId,
    partition::Partition,
    rules::{fairness::tenants::TenantSeparator, pacing},
    state::{context::InstanceContext, ownership::Calls, status::ListenState},
    store::{FenceRow, Store},
    support::commit_wake::CommitWake,
    telemetry::{Observers, Signal},
};

/// Everything that delivery works with.
pub(crate) struct Setup {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) config: DeliveryConfig,
    pub(crate) context: InstanceContext,
    pub(crate) wake: CommitWake,
    pub(crate) listen_state: ListenState,
    pub(crate) observers: Observers,
    /// The first fence row of the settler (slot 0). The transactional slots have the rows that follow, and after them
    /// come the settler's others.
    pub(crate) fence: FenceRow,
    /// How long a call may hold a partition that is to be drained: the hand-over timeout less the write of
    /// the last outcome.
    pub(crate) longest_hold: Duration,
    /// The limit of a database call.
    pub(crate) call_timeout: Duration,
}

/// Why delivery ended without a shutdown.
#[derive(Debug)]
pub(crate) enum Ended {
    /// A fence row was closed: this instance has been evicted.
    Evicted,
    /// A task of the library panicked: what is in memory cannot be trusted any more.
    Broken,
}

/// Delivers the records of one instance. Dropping it cancels the handlers that run.
pub(crate) struct Dispatcher {
    /// Stage 1: decides when to fetch, from which partitions, and how many records.
    planner: Planner,
    /// Also of stage 1: finds the records behind a backlog that does not fit into memory.
    lookahead: Lookahead,
    /// Stage 2: the records in memory, lane by lane.
    lanes: Lanes,
    /// Stage 3: the tasks that run.
    executor: Executor,
    /// Stage 4: the outcomes that wait for a settle.
    queue: SettleQueue,
    /// Writes the outcomes of stage 4. `None` while a settle is under way: its task has the settler.
    settler: Option<Settler>,
    /// What the lease allowed at the last check. Written by `ownership_changed`.
    calls: Calls,
    /// The count of the cluster's changes at the last poll. Written by `review_stops`.
    changes: Option<i64>,
    /// Updated by `woken` and `follow_circuits`.
    paused: Paused,
    discards: Discards,
    refills: Refills,
    accounts: Accounts,
    handovers: handover::Handovers,
    /// What the runtime has given to this dispatcher. Never changes.
    outside: Outside,
}

/// What the runtime gives to a dispatcher.
struct Outside {
    store: Arc<dyn Store>,
    registry: Arc<Registry>,
    context: InstanceContext,
    wake: CommitWake,
    observers: Observers,
    circuits: Circuits,
    instance: InstanceId,
    longest_hold: Duration,
    call_timeout: Duration,
    max_in_flight: usize,
}

type Settled = (Settler, Batch, Result<SettleResult, Evicted>);

impl Dispatcher {
    pub(crate) fn new(setup: Setup) -> Self {
        let Setup {
            store,
            registry,
            config,
            context,
            wake,
            listen_state,
            observers,
            fence,
            longest_hold,
            call_timeout,
        } = setup;
        let (instance, limits) = (fence.instance, (&config, longest_hold));
        registry.groups.forget_placements();
        let exec = ExecContext::new(&registry, (&store, Some(fence)), &observers, &context, limits);
        let (circuits, accounts) = (exec.circuits.clone(), exec.accounts.clone());
        let refills = Refills::new(&registry, &exec.reservations);
        let locks = LockProbe::new(&store, &context, call_timeout);
        let executor = ExecutorSetup {
            store: Arc::clone(&store),
            fence,
            claimed: false,
            config: &config,
            context: exec,
            locks: locks.clone(),
        };
        let max_in_flight = config.memory().max_in_flight;
        let spares = fence.slot + 1 + config.transactional_concurrency as u32;
        Self {
            planner: Planner::new(&config, instance, listen_state, Instant::now()),
            lookahead: Lookahead::new(Instant::now()),
            lanes: Lanes::new(
                config.max_crashes,
                Shares::new(registry.entries(), config.memory()).with_rates(refills.rates()),
                registry.groups.clone(),
            )
            .with_room_for_unwritable(config.max_in_flight)
            .with_tenants(TenantSeparator::new(config.tenant_separator.as_deref())),
            executor: Executor::new(executor),
            queue: SettleQueue::default(),
            settler: Some(
                Settler::new(Arc::clone(&store), observers.clone(), context.clone(), fence, locks)
                    .with_spares_from(spares),
            ),
            refills,
            accounts,
            calls: Calls::Cancelled,
            changes: None,
            paused: Paused::default(),
            handovers: handover::Handovers::default(),
            discards: Discards::start(
                Arc::clone(&store),
                context.ownership().clone(),
                observers.clone(),
                config.poll_interval,
            ),
            outside: Outside {
                store,
                registry,
                context,
                wake,
                observers,
                circuits,
                instance,
                longest_hold,
                call_timeout,
                max_in_flight,
            },
        }
    }

    /// Delivers until this instance is evicted or the future is dropped.
    pub(crate) async fn run(mut self) -> Ended {
        let mut fetching = None;
        let mut settling: Option<Task<Settled>> = None;
        self.woken();
        loop {
            let turn_began = Instant::now();
            self.give_up_writes();
            self.follow_circuits();
            self.requeue_paused();
            // The fetch starts before the runs: the database works while the handlers have the processor.
            fetching = fetching.or_else(|| self.start_fetch());
            self.start_runs();
            settling = settling.or_else(|| self.start_settle());
            let timer = self.next_timer(turn_began);
            let (wake, changed) = (&self.outside.wake, self.outside.context.ownership().changed());
            tokio::select! {
                event = self.executor.next() => match event {
                    Event::Reported(reports) => {
                        let runs = reports.into_iter().flat_map(|report| report.runs);
                        runs.for_each(|run| self.lanes.complete_run(run));
                        self.apply_effects();
                    }
                    // The library catches panics of the user's code, so this panic is a fault of the library.
                    // The pause keeps the fault out of a hot loop. The runs of the task have reported
                    // their records.
                    Event::TasksEnded { panicked: true } => self.planner.pause(Instant::now()),
                    Event::TasksEnded { panicked: false } | Event::SlotFreed => {}
                    Event::Evicted => return Ended::Evicted,
                },
                fetched = result_of(&mut fetching) => {
                    fetching = None;
                    let Some((request, result)) = fetched else { return Ended::Broken };
                    self.fetched(&request, result);
                }
                settled = result_of(&mut settling) => {
                    settling = None;
                    let Some((settler, batch, result)) = settled else { return Ended::Broken };
                    self.settler = Some(settler);
                    match result {
                        Ok(written) => self.settled(batch, &written),
                        Err(Evicted) => return Ended::Evicted,
                    }
                }
                () = self.refills.ended() => {}
                () = self.accounts.have_woken() => self.planner.want_due(),
                () = wake.notified() => self.woken(),
                () = changed.notified() => {
                    self.lanes.drop_discarded();
                    self.ownership_changed();
                    self.planner.want();
                }
                () = tokio::time::sleep_until(timer) => self.timer_fired(),
            }
        }
    }

    fn woken(&mut self) {
        let before = self.paused.members.clone();
        if self.paused.update(self.outside.context.pauses(), &self.outside.registry) {
            self.planner.leave_out(&self.paused.ids);
            self.refetch_members(&before);
        }
        self.outside.circuits.expect_arrivals();
        self.planner.want();
    }

    /// If a member of the default group was paused or resumed, fetches the group's records again. Only those that are
    /// admitted during a pause are watched for a discard, and any of those may have been discarded at its end.
    fn refetch_members(&mut self, paused_before: &[usize]) {
        let has_changed = |number| paused_before.contains(number) != self.paused.members.contains(number);
        let changed = self.outside.registry.entries().find(|entry| has_changed(&entry.number));
        if let Some(group) = changed.map(|entry| entry.group_number) {
            self.lanes.cut_handler(group, 0, &self.paused.circuits.probes);
            self.apply_effects();
        }
    }

    fn follow_circuits(&mut self) {
        let Outside { circuits, registry, .. } = &self.outside;
        let mut review = circuits
            .review(|id| self.paused.is_by_operator(id), |handler, id| self.lanes.is_probing(handler, id));
        review.blocked.extend(&self.paused.members);
        self.lanes.follow_circuits(&review);
        if self.paused.follow(review, registry) {
            self.planner.leave_out(&self.paused.ids);
            self.planner.want();
        } else if self.paused.circuits.wants_probe {
            self.planner.want();
        }
    }

    /// Runs after every event, because a fetch or a run that began before the pause can queue records.
    fn requeue_paused(&mut self) {
        let groups = self.paused.entries.iter().map(|entry| entry.group_number);
        for number in Vec::from_iter(groups.filter(|number| self.lanes.of_handler(*number) > 0)) {
            self.lanes.cut_handler(number, 0, &self.paused.circuits.probes);
            self.apply_effects();
        }
    }

    fn start_runs(&mut self) {
        // Without a lease, every run would end untried and its lane would be ready again at once.
        if self.outside.context.ownership().lease_holds() {
            let (lanes, now) = (&mut self.lanes, Instant::now());
            self.executor.start(|calls| lanes.next_run(calls, now));
            self.refills.start();
        }
    }

    fn start_settle(&mut self) -> Option<Task<Settled>> {
        let mut settler = self.settler.take()?;
        if self.lanes.ask_for_steps(self.step_pause(), Instant::now()) {
            self.apply_effects();
        }
        let Some(mut batch) = self.queue.next_batch(Instant::now()) else {
            self.settler = Some(settler);
            return None;
        };
        self.planner.settle_begins();
        self.outside.context.status().settle_begins();
        Some(Task::start(async move {
            let result = settler.settle(&mut batch).await;
            (settler, batch, result)
        }))
    }

    /// The pause between two steps of releases. It depends on how many records of other partitions are in
    /// memory.
    fn step_pause(&self) -> Duration {
        let permits = |partition| self.outside.context.ownership().permits(partition);
        let of_releases: usize = self.lanes.releasing().iter().map(permits).sum();
        let of_others = self.lanes.in_memory().records.saturating_sub(of_releases);
        pacing::step_pause(of_others, self.outside.max_in_flight)
    }

    fn settled(&mut self, batch: Batch, written: &SettleResult) {
        let settled = written.settled.unwrap_or_default();
        self.outside.context.settle_ends();
        self.planner.settle_ends(settled.xid);
        let end = self.queue.end(batch, &written.unwritten, Instant::now());
        for lane in end.unwritable {
            self.lanes.mark_unwritable(lane, self.queue.writes_of(lane));
        }
        for lane in end.resumed {
            self.lanes.mark_writable(lane);
        }
        self.lanes.settled(&end.stored, &settled);
        let of_records = end.stored.settlements.iter().filter(|one| !one.change.is_of_lane());
        self.accounts.settled(of_records.map(|one| (one.id, one.change.delay())));
        self.outside.context.status().set_refused(self.queue.has_refused());
        self.apply_effects();
    }

    /// Leaves unwritable writes to the next owners of their partitions.
    fn give_up_writes(&mut self) {
        let given_up = self.queue.give_up(self.outside.call_timeout, |lane| self.lanes.is_running(lane));
        if given_up.is_empty() {
            return;
        }
        for (lane, writes) in given_up {
            self.lanes.give_up_unwritable(lane, writes);
        }
        self.outside.context.status().set_refused(self.queue.has_refused());
        self.apply_effects();
    }

    /// Passes the effects of the lanes on to the other stages.
    fn apply_effects(&mut self) {
        let Effects { mut writes, signals, tracks_ended, due_in, due, fetch, pause, missed, stops, released } =
            self.lanes.take_effects();
        // A batch can be split anywhere. A hold has no effect before its stop, and must not pass that of an older record.
        writes.sort_by_key(Write::held_record);
        for mut write in writes {
            let of = |lane| self.outside.context.ownership().permit(self.lanes.partition_of(lane)?);
            write.origin.permit = write.origin.permit.or_else(|| of(write.origin.lane));
            // Without a permit, another instance may own the partition before this write is durable. The new
            // owner does the work.
            match write.origin.permit {
                Some(_) => self.queue.push(write),
                None => self.lanes.write_given_up(write),
            }
        }
        signals.into_iter().for_each(|signal| self.outside.observers.emit(signal));
        for record in tracks_ended {
            self.executor.end_tracking(record);
        }
        let now = Instant::now();
        due_in.into_iter().for_each(|pause| self.planner.due_in(pause, now));
        if due {
            self.planner.want_due();
        }
        if fetch {
            self.planner.want();
        }
        if pause {
            self.planner.pause(now);
        }
        self.planner.mark_missed(missed);
        self.planner.read_stops_again(stops);
        self.planner.released(released);
    }

    /// What was due when this turn of the loop began has had its chance, and waits for an event. A later time may have
    /// passed since its stage was asked, so it still counts.
    fn next_timer(&self, turn_began: Instant) -> Instant {
        let (context, now) = (&self.outside.context, Instant::now());
        let left = context.ownership().lease_left();
        let is_unnoticed = left.is_zero() && context.ownership().calls() != self.calls;
        let lapse = (!left.is_zero() || is_unnoticed).then(|| now + left);
        // A step whose time has come waits for the end of the settle under way.
        let step = self.lanes.next_step().filter(|at| *at > turn_began);
        let start = self.lanes.next_start(turn_began);
        let review = self.paused.circuits.next.map(|pause| now + pause);
        // A round whose time has come waits for the end of the fetch in flight.
        let round = self.lookahead.next_round().filter(|at| *at > turn_began);
        let others = [lapse, self.queue.next_retry(), step, start, review, round, self.handovers.next_review]
            .into_iter()
            .flatten();
        others.fold(self.planner.next_timer(turn_began), Instant::min)
    }

    fn timer_fired(&mut self) {
        let now = Instant::now();
        if self.planner.fire(self.lanes.in_memory().records, now) {
            self.outside.circuits.expect_arrivals();
            if !self.outside.context.status().take_released().is_empty() {
                self.lanes.parked().hurry();
            }
            // Pages must not add up behind a slow fetch or full memory, or the next fetch is slower still.
            if self.planner.stops_to_read() < REVIEWED_AT_ONCE {
                self.planner.read_stops_again(self.lanes.next_review());
            }
            // If a partition was owned for as long as a call may take, without a crash, it is no longer
            // suspected.
            let cleared = self.lanes.clear_suspicion(self.outside.longest_hold, now);
            if !cleared.is_empty() {
                let me = self.outside.instance;
                self.executor.call(|store| async move { store.calm(me, cleared).await });
            }
        }
        self.ownership_changed();
    }

    fn ownership_changed(&mut self) {
        self.review_handovers();
        let context = &self.outside.context;
        let calls = context.ownership().calls();
        if self.calls == Calls::Run && calls != Calls::Run {
            self.outside.observers.emit(Signal::LeaseLapsed);
        }
        if self.calls != Calls::Cancelled && calls == Calls::Cancelled {
            self.executor.cancel_all();
        }
        self.executor.suspend(calls == Calls::Suspended, context.ownership().keeps_transactions());
        self.calls = calls;
        self.accounts.keep_only(Partition::all().filter(|it| context.ownership().is_open(*it)).collect());
        self.planner.close(|partition| context.ownership().is_open(partition));
        self.lanes.close(|partition| context.ownership().is_open(partition));
        self.apply_effects();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        delivery::{
            fetch::{FetchRequest, FetchResult, Kind},
            fixtures,
            outcome::Outcome,
            work::InMemory,
        },
        model::{
            instance::Generation,
            record::{Change, Due, Stop, StopReason},
        },
        partition::PartitionSet,
        rules::fetch::scan_plan::Readings,
        store::{ErrorClass, StoreError},
    };

    /// The answer to a fetch that brings no records.
    async fn answer(dispatcher: &mut Dispatcher) -> (FetchRequest, FetchResult) {
        dispatcher.planner.want();
        let mut fetching = dispatcher.start_fetch();
        result_of(&mut fetching).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_admitted_before_the_stops_of_its_generation_are_known() {
        let mut dispatcher = fixtures::dispatcher();
        dispatcher.admit(Arc::new(fixtures::record(1, "a")), Duration::ZERO, false);
        assert_eq!(dispatcher.lanes.in_memory().records, 0);
        let (request, answer) = answer(&mut dispatcher).await;
        dispatcher.fetched(&request, answer);
        dispatcher.admit(Arc::new(fixtures::record(1, "a")), Duration::ZERO, false);
        assert_eq!(dispatcher.lanes.in_memory().records, 1);
    }

    /// The record failed under another owner, and an operator retried it before its partition returned.
    #[tokio::test(start_paused = true)]
    async fn a_remembered_wait_does_not_count_for_a_record_that_is_pending_again() {
        let (mut dispatcher, pool) = (fixtures::dispatcher(), crate::memory::MemoryPool::new());
        dispatcher.outside.store = fixtures::store(&pool);
        fixtures::schedule(&pool, &[Due::Now]).await;
        let context = dispatcher.outside.context.clone();
        let (outages, now) = (context.outages(), || context.clock().now());
        outages.wait(1, (&"h".into(), "refused"), (now(), now()), None);
        tokio::time::advance(Duration::from_secs(10)).await;
        let (_, answer) = answer(&mut dispatcher).await;
        assert_eq!(context.failing_for("h", &answer.records[0].delivery, now()), Duration::ZERO);
    }

    /// Another instance owned the partition between the two generations, and may have stopped lanes there.
    #[tokio::test(start_paused = true)]
    async fn stops_that_were_read_in_an_earlier_generation_are_not_known() {
        let mut dispatcher = fixtures::dispatcher();
        let (request, first) = answer(&mut dispatcher).await;
        dispatcher.fetched(&request, first);
        dispatcher.outside.context.ownership().grant(&[(Partition::of("a"), Generation(9))]);
        dispatcher.admit(Arc::new(fixtures::record(1, "a")), Duration::ZERO, false);
        assert_eq!(dispatcher.lanes.in_memory().records, 0);
        let (request, second) = answer(&mut dispatcher).await;
        dispatcher.fetched(&request, second);
        dispatcher.admit(Arc::new(fixtures::record(1, "a")), Duration::ZERO, false);
        assert_eq!(dispatcher.lanes.in_memory().records, 1);
    }

    /// A list of stops says that the record which stopped a lane is gone. The instance that owns the partition now
    /// tells the lane to go on.
    #[tokio::test(start_paused = true)]
    async fn a_lane_of_a_partition_that_has_gone_is_not_told_to_go_on() {
        let of_a: PartitionSet = [Partition::of("a")].into_iter().collect();
        for (gone, writes) in [(PartitionSet::EMPTY, 1), (of_a, 0)] {
            let mut dispatcher = fixtures::dispatcher();
            let (request, mut answer) = answer(&mut dispatcher).await;
            answer.stops = vec![Stop {
                lane: fixtures::record(1, "a").lane(),
                reason: StopReason::Blocked,
                record: 1,
                addressee: None,
                released_to: 0,
            }];
            dispatcher.outside.context.ownership().clear(gone);
            dispatcher.fetched(&request, answer);
            assert_eq!(dispatcher.queue.next_batch(Instant::now()).map_or(0, |batch| batch.len()), writes);
            assert_eq!(dispatcher.outside.context.ownership().permits_out(), 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn polls_that_no_fetch_follows_do_not_add_up_their_reviews() {
        let mut dispatcher = fixtures::dispatcher();
        let (request, mut first) = answer(&mut dispatcher).await;
        let stop = |id| Stop {
            lane: fixtures::record(id, &format!("key-{id}")).lane(),
            reason: StopReason::Blocked,
            record: id,
            addressee: fixtures::addressee("h"),
            released_to: 0,
        };
        first.stops = (1..=5_000).map(stop).collect();
        dispatcher.fetched(&request, first);
        for _ in 0..5 {
            tokio::time::advance(DeliveryConfig::default().poll_interval * 2).await;
            dispatcher.timer_fired();
        }
        assert_eq!(dispatcher.planner.stops_to_read(), 1_000);
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_fetch_has_brought_is_run_and_settled() {
        let mut dispatcher = fixtures::dispatcher();
        let (request, mut answer) = answer(&mut dispatcher).await;
        let record = |id| Arc::new(fixtures::record(id, &format!("key-{}", id % 7)));
        answer.records = (1..=100).map(record).collect();
        dispatcher.fetched(&request, answer);
        assert_eq!(dispatcher.lanes.in_memory().records, 100);
        let mut written = 0;
        while written < 100 {
            dispatcher.start_runs();
            let Event::Reported(reports) = dispatcher.executor.next().await else { continue };
            let runs = reports.into_iter().flat_map(|report| report.runs);
            runs.for_each(|run| dispatcher.lanes.complete_run(run));
            dispatcher.apply_effects();
            let Some(batch) = dispatcher.queue.next_batch(Instant::now()) else { continue };
            written += batch.len();
            let settled = crate::store::Settled { applied: batch.len(), ..Default::default() };
            dispatcher.settled(batch, &SettleResult { settled: Some(settled), ..SettleResult::default() });
        }
        assert_eq!(dispatcher.lanes.in_memory(), InMemory::default());
        assert_eq!(dispatcher.outside.context.ownership().permits_out(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_is_written_before_its_holds_and_those_in_order() {
        let mut dispatcher = fixtures::dispatcher();
        let (request, mut answer) = answer(&mut dispatcher).await;
        answer.records = (1..=2).map(|id| Arc::new(fixtures::record(id, "a"))).collect();
        dispatcher.fetched(&request, answer);
        let mut run = dispatcher.lanes.next_run(fixtures::PLAIN, Instant::now()).unwrap();
        dispatcher.admit(Arc::new(fixtures::record(3, "a")), Duration::ZERO, false);
        run.lanes[0].items[0].1 = Outcome::of(Change::Unroutable);
        run.end();
        dispatcher.lanes.complete_run(run);
        dispatcher.apply_effects();
        let batch = dispatcher.queue.next_batch(Instant::now()).unwrap();
        assert_eq!(Vec::from_iter(batch.settlements.iter().map(|write| write.id)), [1, 2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_time_that_passes_during_a_turn_of_the_loop_is_not_dropped() {
        let mut dispatcher = fixtures::dispatcher();
        dispatcher.timer_fired();
        let turn_began = Instant::now();
        dispatcher.planner.pause(turn_began);
        assert!(dispatcher.start_fetch().is_none());
        tokio::time::advance(crate::delivery::ERROR_PAUSE).await;
        assert_eq!(dispatcher.next_timer(turn_began), Instant::now());
        assert!(dispatcher.next_timer(Instant::now()) > Instant::now(), "the next turn does not spin");

        dispatcher.outside.context.ownership().lose();
        assert_eq!(dispatcher.next_timer(Instant::now()), Instant::now(), "the lease has lapsed");
        dispatcher.timer_fired();
        assert!(dispatcher.next_timer(Instant::now()) > Instant::now());
    }

    /// After a failure, the next connection may lead to another database, so the known ids do not count.
    #[tokio::test(start_paused = true)]
    async fn after_a_fetch_that_failed_the_head_is_asked_for_again() {
        let mut dispatcher = fixtures::dispatcher();
        let (request, first) = answer(&mut dispatcher).await;
        dispatcher.fetched(&request, first);
        let (request, mut failed) = answer(&mut dispatcher).await;
        failed.error = Some(StoreError::new("scan by id", ErrorClass::Reconnect, "gone"));
        dispatcher.fetched(&request, failed);
        assert!(dispatcher.start_fetch().is_none(), "not at once");
        tokio::time::advance(crate::delivery::ERROR_PAUSE).await;
        let (request, _) = result_of(&mut dispatcher.start_fetch()).await.unwrap();
        let fresh = Readings::default().begin(PartitionSet::ALL, PartitionSet::EMPTY, false);
        assert!(matches!(request.kind, Kind::All { reading, .. } if *reading == fresh));
    }
}
