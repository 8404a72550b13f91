//! The claimer: the dispatcher of claimed mode. It claims records, runs them as partitioned mode does, and writes
//! their outcomes.
//!
//! One lease of the process stands for all leases of its claims. A renewal begins them again together, so the
//! oldest lease began when the last answered renewal was sent, or, if nothing was held then, the claim. Before
//! each call of a handler that lease must hold, on a clock that counts suspended time.

use std::{pin::pin, sync::Arc, time::Duration};

use tokio::{sync::watch, time::Instant};

use super::{
    ERROR_PAUSE,
    accounts::Accounts,
    background::{Task, result_of},
    claims::{Claims, LockedOutcomes, Renewal, Wanted, WriteResult, Writer, renew},
    config::DeliveryConfig,
    execute::{Event, ExecContext, Executor, ExecutorSetup},
    fairness::shares::Shares,
    lock_probe::LockProbe,
    outage::{Circuits, Paused, Search},
    shared_rates::Refills,
};
use crate::{
    delivery::refresh::{failing, requests},
    handler::Registry,
    model::{instance::InstanceId, record::RecordId},
    partition::PartitionSet,
    rules::claim::renew_after,
    state::context::InstanceContext,
    store::{ClaimOutcome, Claimed, Claiming, FenceRow, Handlers, Source, Store, StoreError, WriteSet},
    support::commit_wake::CommitWake,
    telemetry::{Observers, Signal, TroubleCause},
};

/// Everything that a claimer works with.
pub(crate) struct ClaimerSetup {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) config: DeliveryConfig,
    /// Owns all partitions. Its lease is that of the claims.
    pub(crate) context: InstanceContext,
    pub(crate) wake: CommitWake,
    pub(crate) observers: Observers,
    /// The owner of the claims.
    pub(crate) me: FenceRow,
    /// Turns true when nothing more is to begin.
    pub(crate) stopped: watch::Receiver<bool>,
    /// How long this instance must have run before it gives a suspect its last try.
    pub(crate) last_try_after: Duration,
    /// The limit of a database call.
    pub(crate) call_timeout: Duration,
}

/// Delivers what one instance claims. Dropping it cancels the handlers that run.
pub(crate) struct Claimer {
    claims: Claims,
    executor: Executor,
    /// Each write takes a copy, which replaces this one afterwards.
    writer: Writer,
    locks: LockProbe,
    refills: Refills,
    accounts: Accounts,
    /// Whether throttled records may wait to be claimed for their turns, and whether the last claim was of such records.
    has_woken: bool,
    woke_last: bool,
    locked: LockedOutcomes,
    call_timeout: Duration,
    /// Whether the lease held at the last check.
    leased: bool,
    /// Updated by `woken` and `follow_circuits`.
    paused: Paused,
    circuits: Circuits,
    /// The number of the handler whose probe the claim in flight seeks.
    probing: Option<usize>,
    /// When the claim under way was sent, on the clock.
    claim_sent: Option<Duration>,
    /// Whether the last call of the database has failed.
    failing: bool,
    /// Whether the last answer was that of a claim. Then outcomes are written next, if there are any.
    claimed_last: bool,
    /// The records that were held when a shutdown ran out of time.
    cancelled: Option<usize>,
    store: Arc<dyn Store>,
    registry: Arc<Registry>,
    context: InstanceContext,
    wake: CommitWake,
    observers: Observers,
    me: InstanceId,
    stopped: watch::Receiver<bool>,
    lease: Duration,
}

/// A claim that was answered: what was wanted, when it was sent on the clock, and the answer.
type Answer = (Wanted, Duration, Result<Claimed, StoreError>);
type Settled = (Writer, Vec<ClaimOutcome>, WriteResult);
/// A renewal that was answered: when it was sent, its claims with their tokens, and the answer.
type Renewed = (Duration, Vec<(RecordId, i64)>, Result<Renewal, StoreError>);

impl Claimer {
    pub(crate) fn new(setup: ClaimerSetup) -> Self {
        let ClaimerSetup {
            store,
            registry,
            config,
            context,
            wake,
            observers,
            me,
            stopped,
            last_try_after,
            call_timeout,
        } = setup;
        let limits = (&config, Duration::MAX);
        let exec = ExecContext::new(&registry, (&store, None), &observers, &context, limits);
        let (circuits, accounts) = (exec.circuits.clone(), exec.accounts.clone());
        let refills = Refills::new(&registry, &exec.reservations);
        let locks = LockProbe::new(&store, &context, call_timeout);
        let executor = ExecutorSetup {
            store: Arc::clone(&store),
            fence: me,
            claimed: true,
            config: &config,
            context: exec,
            locks: locks.clone(),
        };
        let shares = Shares::new(registry.entries(), config.memory()).with_rates(refills.rates());
        Self {
            claims: Claims::new(me.instance, &config, shares, Instant::now())
                .with_last_tries_from(Instant::now() + last_try_after),
            executor: Executor::new(executor),
            writer: Writer::new(
                Arc::clone(&store),
                observers.clone(),
                context.clone(),
                me.instance,
                locks.clone(),
            ),
            locks,
            refills,
            accounts,
            has_woken: false,
            woke_last: false,
            locked: LockedOutcomes::default(),
            call_timeout,
            leased: false,
            paused: Paused::default(),
            circuits,
            probing: None,
            claim_sent: None,
            failing: false,
            claimed_last: false,
            cancelled: None,
            store,
            registry,
            context,
            wake,
            observers,
            me: me.instance,
            stopped,
            lease: config.claim_lease,
        }
    }

    /// The records that are claimed and not settled, or that were when their calls were cancelled.
    pub(crate) fn held(&self) -> usize {
        self.cancelled.unwrap_or_else(|| self.claims.held())
    }

    /// Whether a shutdown has run out of time.
    pub(crate) fn has_cancelled(&self) -> bool {
        self.cancelled.is_some()
    }

    /// Delivers until a stop was asked for and nothing is held, or a task of the library panicked. Returns
    /// whether all work has ended. At `overtime`, calls are cancelled and their claims released: a claim that runs out
    /// would count as a crash.
    pub(crate) async fn run(&mut self, overtime: impl Future<Output = ()>) -> bool {
        let mut overtime = pin!(overtime);
        let mut claiming: Option<Task<Answer>> = None;
        let mut settling: Option<Task<Settled>> = None;
        let mut renewing: Option<Task<Renewed>> = None;
        self.woken();
        loop {
            let turn_began = Instant::now();
            if *self.stopped.borrow_and_update() {
                self.claims.stop();
            }
            self.follow_circuits();
            self.start_statements(&mut claiming, &mut settling);
            self.start_runs();
            self.refills.start();
            renewing = renewing.or_else(|| self.start_renewal());
            self.claims.take_signals().into_iter().for_each(|signal| self.observers.emit(signal));
            let is_idle = claiming.is_none() && settling.is_none() && self.locked.next_probe().is_none();
            if *self.stopped.borrow() && is_idle && self.claims.is_empty() {
                return true;
            }
            let timer = self.next_timer(turn_began);
            tokio::select! {
                event = self.executor.next() => match event {
                    Event::Reported(reports) => {
                        let now = Instant::now();
                        let runs = reports.into_iter().flat_map(|report| report.runs);
                        runs.for_each(|run| self.claims.complete_run(run, now));
                    }
                    Event::TasksEnded { panicked: true } => return false,
                    Event::TasksEnded { panicked: false } | Event::SlotFreed | Event::Evicted => {}
                },
                answer = result_of(&mut claiming) => {
                    claiming = None;
                    let Some(answer) = answer else { return false };
                    self.claimed(answer);
                }
                settled = result_of(&mut settling) => {
                    settling = None;
                    let Some(settled) = settled else { return false };
                    self.settled(settled);
                }
                renewed = result_of(&mut renewing) => {
                    renewing = None;
                    let Some(renewed) = renewed else { return false };
                    self.renewed(renewed);
                }
                () = self.refills.ended() => {}
                () = self.accounts.have_woken() => self.has_woken = true,
                () = self.wake.notified() => self.woken(),
                Ok(()) = self.stopped.changed() => {}
                () = &mut overtime, if self.cancelled.is_none() => {
                    self.cancelled = Some(self.claims.held());
                    self.executor.cancel_all();
                }
                () = tokio::time::sleep_until(timer) => {
                    self.claims.fire(Instant::now());
                    self.context.status().set_refused(self.claims.has_refused());
                    self.check_lease();
                }
            }
        }
    }

    fn start_statements(
        &mut self,
        claiming: &mut Option<Task<Answer>>,
        settling: &mut Option<Task<Settled>>,
    ) {
        let in_turn = self.claims.are_in_turn(self.store.has_one_writer());
        if in_turn {
            // The outcomes of the runs under way are written before the next claim.
            self.start_runs();
        }
        for claims in [!self.claimed_last, self.claimed_last] {
            if in_turn && (claiming.is_some() || settling.is_some()) {
                break;
            }
            match claims {
                true if in_turn && self.claims.settles_soon(Instant::now()) => {}
                true => *claiming = claiming.take().or_else(|| self.start_claim()),
                false => *settling = settling.take().or_else(|| self.start_settle()),
            }
        }
    }

    fn woken(&mut self) {
        self.paused.update(self.context.pauses(), &self.registry);
        self.claims.want();
    }

    /// Runs after every event, because a claim or a run that began before a pause can queue records.
    fn follow_circuits(&mut self) {
        let mut review = self.circuits.review(
            |id| self.paused.is_by_operator(id),
            |_, id| self.claims.is_held(id) && !self.locked.contains(id),
        );
        // Claims that cannot start here are left to other instances, as behind an open circuit.
        if self.context.troubles().cannot_begin() {
            let transactional = self.registry.entries().filter(|entry| entry.form.is_transactional());
            review.left.extend(transactional.map(|entry| entry.number));
        }
        self.claims.ramp(&review.limits);
        if self.paused.follow(review, &self.registry) {
            self.claims.want_all();
        }
        for entry in &self.paused.entries {
            self.claims.release_handler(entry.number, &self.paused.circuits.probes);
        }
    }

    fn start_claim(&mut self) -> Option<Task<Answer>> {
        let may_probe = self.paused.circuits.wants_probe && !*self.stopped.borrow();
        let probe = may_probe
            .then(|| self.circuits.seek(&self.registry.groups, |id| self.paused.is_by_operator(id)))
            .flatten();
        self.probing = probe.as_ref().map(|search| search.handler);
        let (wanted, woken) = match probe {
            Some(_) => (Wanted::PROBE, Vec::new()),
            None => self.next_claim()?,
        };
        if probe.is_none() && woken.is_empty() {
            self.circuits.expect_arrivals();
        }
        let claim = Claiming {
            owner: self.me,
            lease: self.lease,
            source: wanted.source,
            handlers: self.paused.exclude_from(match &wanted.handlers {
                Handlers::Except(full) => {
                    Handlers::Except(full.iter().flat_map(|id| self.registry.groups.members(id)).collect())
                }
                others => others.clone(),
            }),
            limit: wanted.limit,
            bytes: wanted.bytes,
        };
        let (store, sent) = (Arc::clone(&self.store), self.context.clock().now());
        self.claim_sent = Some(sent);
        let (context, accounts) = (self.context.clone(), self.accounts.clone());
        Some(Task::start(async move {
            let answer = claim_what_fits(&*store, claim, probe, &woken).await;
            if answer.is_err() && !woken.is_empty() {
                tokio::time::sleep(ERROR_PAUSE).await;
                accounts.wake_again(&woken);
            }
            if let Ok(Claimed { records, moved, .. }) = &answer {
                if records.len() < woken.len() {
                    accounts.missed(&woken, moved);
                }
                failing::stamp(&*store, &context, records.iter().collect()).await;
                requests::stamp(
                    &*store,
                    &context,
                    records,
                    records.len() < wanted.limit && requests::may_be_retried(records),
                )
                .await;
            }
            (wanted, sent, answer)
        }))
    }

    /// Woken records and the others take turns.
    fn next_claim(&mut self) -> Option<(Wanted, Vec<(RecordId, u8)>)> {
        let (entries, now) = (self.registry.entries().count(), Instant::now());
        let usual = |claims: &mut Claims| Some((claims.next_claim(entries, now)?, Vec::new()));
        if std::mem::take(&mut self.woke_last)
            && let Some(next) = usual(&mut self.claims)
        {
            return Some(next);
        }
        if self.has_woken
            && let Some(wanted) = self.claims.woken_claim()
        {
            let woken = self.accounts.take_woken(wanted.limit);
            (self.has_woken, self.woke_last) = (woken.len() == wanted.limit, !woken.is_empty());
            if self.woke_last {
                return Some((wanted, woken));
            }
        }
        usual(&mut self.claims)
    }

    fn claimed(&mut self, (wanted, sent, answer): Answer) {
        (self.claim_sent, self.claimed_last) = (None, true);
        match (self.probing.take(), &answer) {
            (Some(handler), Ok(claimed)) => {
                self.circuits.found(handler, claimed.records.first().map(|record| record.delivery.id));
            }
            (Some(handler), Err(_)) => self.circuits.search_failed(handler),
            (None, _) => {}
        }
        match answer {
            Ok(claimed) => {
                self.answered();
                self.context.troubles().database_succeeded(TroubleCause::Fetches);
                if self.claims.held() == 0 {
                    // Nothing else is held, so the oldest lease is that of this claim.
                    self.context.ownership().renew(sent, self.lease);
                    self.leased = true;
                }
                let (now, began) = (Instant::now(), self.context.clock().now());
                self.claims.admit(&wanted, claimed, (&self.registry, self.context.ownership()), (began, now));
            }
            Err(error) => {
                self.failed(&error);
                self.context.call_failed((TroubleCause::Fetches, None), sent, &error);
                self.claims.claim_failed(&wanted, Instant::now());
            }
        }
    }

    fn start_runs(&mut self) {
        // Without a lease, every run would end untried and would be ready again at once.
        if self.context.ownership().lease_holds() {
            let (claims, now) = (&mut self.claims, Instant::now());
            self.executor.start(|calls| claims.next_run(calls, now));
        }
    }

    fn start_settle(&mut self) -> Option<Task<Settled>> {
        let locked = self.locked.take_due(Instant::now());
        let outcomes = locked.or_else(|| self.claims.next_outcomes(Instant::now()))?;
        self.context.status().settle_begins();
        let mut writer = self.writer.clone();
        Some(Task::start(async move {
            let written = writer.write(&outcomes).await;
            (writer, outcomes, written)
        }))
    }

    fn settled(&mut self, (writer, mut outcomes, WriteResult { records, refused, locked }): Settled) {
        self.writer = writer;
        self.answered();
        self.claimed_last = false;
        self.context.settle_ends();
        let locked = Vec::from_iter(outcomes.extract_if(.., |outcome| locked.contains(&outcome.id)));
        if !outcomes.is_empty() {
            self.observers.emit(Signal::Settled { records });
        }
        let outlived = outcomes.len().saturating_sub(records + refused.len());
        if outlived > 0 {
            self.observers.emit(Signal::ClaimsOutlived { records: outlived });
        }
        let stored = outcomes.iter().filter(|one| !refused.contains(&one.id));
        self.accounts.settled(stored.map(|one| (one.id, one.end.delay())));
        let wait = self.stopped.borrow().then_some(self.call_timeout);
        outcomes.extend(self.locked.keep(locked, wait, Instant::now()));
        self.claims.settled(outcomes, &refused, Instant::now());
    }

    fn start_renewal(&mut self) -> Option<Task<Renewed>> {
        let claims = self.claims.next_renewal(Instant::now())?;
        let set = WriteSet::of_records(claims.iter().map(|(id, _)| *id));
        // The claim under way is older than this renewal, which does not cover it.
        let sent = self.claim_sent.unwrap_or_else(|| self.context.clock().now());
        let store = Arc::clone(&self.store);
        let (me, lease, locks) = (self.me, self.lease, self.locks.clone());
        Some(Task::start(async move { (sent, claims, renew(&*store, &locks, me, lease, set).await) }))
    }

    fn renewed(&mut self, (sent, claims, renewed): Renewed) {
        match renewed {
            Ok(Renewal { mut lost, locked }) => {
                self.answered();
                // The lease of the process stands for all claims, so it is extended only once the locked ones are
                // renewed too, or given up.
                let left = self.context.ownership().lease_left();
                let waits = !locked.is_empty() && left > renew_after(self.lease);
                if waits {
                    self.claims.renew_again(Instant::now());
                } else {
                    lost.extend(&locked);
                }
                // Calls on other threads start as soon as the lease is extended, so lost claims are marked first.
                let lost = self.claims.lost(claims.into_iter().filter(|(id, _)| lost.contains(id)));
                if !waits {
                    self.context.ownership().renew(sent, self.lease);
                }
                if !waits && !locked.is_empty() {
                    self.executor.cancel_at(locked, Instant::now() + left);
                }
                if lost > 0 {
                    self.observers.emit(Signal::ClaimsOutlived { records: lost });
                }
            }
            Err(error) => {
                self.failed(&error);
                self.claims.renew_again(Instant::now());
            }
        }
    }

    /// What was due when this turn of the loop began has had its chance, and waits for an event. A later time may have
    /// passed since its stage was asked, so it still counts.
    fn next_timer(&self, turn_began: Instant) -> Instant {
        let (left, now) = (self.context.ownership().lease_left(), Instant::now());
        let lapse = (!left.is_zero() || self.leased).then(|| now + left);
        let review = self.paused.circuits.next.map(|pause| now + pause);
        // A probe whose time has come waits for the end of the write in flight.
        let probe = self.locked.next_probe().filter(|at| *at > turn_began);
        lapse.into_iter().chain(review).chain(probe).fold(self.claims.next_timer(turn_began), Instant::min)
    }

    fn check_lease(&mut self) {
        let holds = self.context.ownership().lease_holds();
        if self.leased && !holds && self.claims.held() > 0 {
            self.observers.emit(Signal::LeaseLapsed);
            self.executor.cancel_all();
            self.claims.lapse();
        }
        self.leased = holds;
    }

    fn answered(&mut self) {
        if std::mem::take(&mut self.failing) {
            self.observers.emit(Signal::BeatAnswered);
        }
    }

    fn failed(&mut self, error: &StoreError) {
        self.failing = true;
        self.observers.emit(error.signal());
    }
}

async fn claim_what_fits(
    store: &dyn Store,
    mut claim: Claiming,
    probe: Option<Search>,
    woken: &[(RecordId, u8)],
) -> Result<Claimed, StoreError> {
    if let Some(search) = probe {
        let Some(id) = search.run(store, PartitionSet::ALL).await? else { return Ok(Claimed::default()) };
        (claim.source, claim.handlers) = (Source::Record(id), search.own);
    }
    loop {
        match store.claim_or_wake(claim.clone(), woken).await {
            Err(error) => claim.limit = error.into_smaller_limit(claim.limit)?,
            claimed => return claimed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{delivery::fixtures, memory::MemoryPool, rules::cluster::lease::trusted_until};

    const LEASE: Duration = Duration::from_secs(10);

    /// A claimer that has claimed one record just now.
    async fn claimer() -> Claimer {
        let context = fixtures::instance(&fixtures::owning_all());
        context.ownership().lose();
        let mut claimer = Claimer::new(ClaimerSetup {
            store: fixtures::store(&MemoryPool::new()),
            registry: fixtures::registry(|_| Ok(())),
            config: DeliveryConfig { claim_lease: LEASE, ..DeliveryConfig::default() },
            context,
            wake: CommitWake::default(),
            observers: Observers::default(),
            me: fixtures::fence(),
            stopped: watch::channel(false).1,
            last_try_after: Duration::ZERO,
            call_timeout: Duration::from_secs(5),
        });
        claimer.claims.want();
        let mut claiming = claimer.start_claim();
        let (wanted, sent, _) = result_of(&mut claiming).await.unwrap();
        let records = vec![fixtures::record(1, "a").into()];
        claimer.claimed((wanted, sent, Ok(Claimed { selected: 1, records, ..Claimed::default() })));
        claimer
    }

    /// The lease that is trusted from a call on that was sent so long ago.
    fn left_since(ago: Duration) -> Duration {
        trusted_until(Duration::ZERO, LEASE) - ago
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_begins_when_its_call_is_sent() {
        let (mut claimer, second) = (claimer().await, Duration::from_secs(1));
        assert_eq!(claimer.context.ownership().lease_left(), left_since(Duration::ZERO));
        tokio::time::advance(4 * second).await;
        let mut renewing = claimer.start_renewal();
        tokio::time::advance(second).await;
        let renewed = result_of(&mut renewing).await.unwrap();
        claimer.renewed(renewed);
        assert_eq!(claimer.context.ownership().lease_left(), left_since(second), "the answer took a second");

        let mut claimer = self::claimer().await;
        claimer.context.ownership().lose();
        claimer.claims.lapse();
        let mut claiming = claimer.start_claim();
        tokio::time::advance(second).await;
        let answer = result_of(&mut claiming).await.unwrap();
        claimer.claimed(answer);
        assert_eq!(claimer.context.ownership().lease_left(), left_since(second), "the first of all claims");
    }

    #[tokio::test(start_paused = true)]
    async fn a_time_that_passes_during_a_turn_of_the_loop_is_not_dropped() {
        let mut claimer = claimer().await;
        tokio::time::advance(renew_after(LEASE) - Duration::from_millis(1)).await;
        let turn_began = Instant::now();
        claimer.claims.fire(turn_began);
        assert!(claimer.start_renewal().is_none());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(claimer.next_timer(turn_began), Instant::now());
        assert!(claimer.next_timer(Instant::now()) > Instant::now(), "the next turn does not spin");

        claimer.context.ownership().lose();
        assert_eq!(claimer.next_timer(Instant::now()), Instant::now(), "the lease has lapsed");
        claimer.check_lease();
        assert!(claimer.next_timer(Instant::now()) > Instant::now());
    }

    /// The records of that claim have leases that began before the renewal.
    #[tokio::test(start_paused = true)]
    async fn a_renewal_does_not_cover_the_claim_under_way() {
        let (mut claimer, second) = (claimer().await, Duration::from_secs(1));
        tokio::time::advance(2 * second).await;
        claimer.claims.want();
        let claiming = claimer.start_claim();
        assert!(claiming.is_some());
        tokio::time::advance(2 * second).await;
        let mut renewing = claimer.start_renewal();
        let renewed = result_of(&mut renewing).await.unwrap();
        claimer.renewed(renewed);
        assert_eq!(claimer.context.ownership().lease_left(), left_since(2 * second));
    }
}
