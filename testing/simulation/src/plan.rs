//! The plan of a seed: settings, handlers, load and faults. Each seed has another mix of kinds (swarm
//! testing: a run with few kinds of faults reaches states that a run with all kinds never does).

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use fastrand::Rng;
use keylane::{
    CircuitBreaker, Config, Mode, OnFailure, OrderLevel, RetryPolicy,
    handler::{OnUndecodable, Rate},
};
use keylane_checker::{Backoff, Expect, Order, Repeats, Takeover, What};

use crate::{
    client::USUAL,
    defaults::{LONGEST_LATE_DELAY, with_defaults},
    fault::{Fault, Kind},
    features::{Features, with_features},
    incidents::{Incident, with_incident},
    settings::{config, ms},
    time::TRUE,
    timing::{SharedLimit, with_timing},
};

/// The names of samples: the calls of a process at once.
pub(crate) const PLAIN_CALLS: &str = "calls of plain handlers";
pub(crate) const TRANSACTIONAL_CALLS: &str = "calls of transactional handlers";

/// The plan of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number from which the plan was drawn.
    pub seed: u64,
    /// The faults in the order of their times.
    pub faults: Vec<Fault>,
    /// The time for which the faults and the writers go on.
    pub run: Duration,
    /// Whether a failover gives out ids again that the earlier server has given out.
    pub ids_again: bool,
    /// The ids that are used up between two records: with many, few records take as many ids as hours of work.
    pub(crate) ids_between: i64,
    /// The rates of the clocks of the nodes with workers, in thousandths.
    pub(crate) rates: Vec<u32>,
    pub(crate) handlers: Vec<HandlerPlan>,
    pub(crate) config: Config,
    /// The settings of the second build, if it has its own.
    pub(crate) tuned: Option<Config>,
    /// The least time between the replacements of two nodes in a deploy.
    pub(crate) deploy_pause: Duration,
    pub(crate) latency: Duration,
    pub(crate) writers: usize,
    pub(crate) keys: usize,
    /// The longest pause between two transactions of a writer.
    pub(crate) pause: Duration,
    /// The longest turn of a node.
    pub(crate) turn: Duration,
    pub(crate) habits: Habits,
    pub(crate) features: Features,
    /// Whether the cluster is watched at rest after the faults.
    pub(crate) rests: bool,
    /// The real database, if the plan is not played on the model.
    pub(crate) server: Option<Server>,
}

/// A real database. Time is then real too, and the history is judged at the end.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "sql"), expect(dead_code, reason = "only that feature connects"))]
pub(crate) struct Server {
    pub(crate) url: String,
    /// What precedes the name of each table.
    pub(crate) qualifier: String,
    /// Whether it is SQLite, which has one writer, no network and a clock of milliseconds.
    pub(crate) is_file: bool,
    /// The time at which the history begins.
    pub(crate) epoch: SystemTime,
}

/// The longest times of changes.
pub(crate) struct Bounds {
    /// Until a partition without an owner has another owner.
    pub(crate) takeover: Duration,
    /// Until shares are equal.
    pub(crate) settled: Duration,
}

/// The further behaviour of the user's code.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Habits {
    /// Whether transactional handlers end their transaction, or begin another one instead.
    pub(crate) strays: bool,
    /// Whether producers and transactional handlers use savepoints.
    pub(crate) savepoints: bool,
    /// Whether serializers fail and panic.
    pub(crate) unwritable: bool,
    /// Whether the second build writes a version of the event that the first build cannot read.
    pub(crate) versions: bool,
    /// Whether decoders and upcasts panic.
    pub(crate) unreadable: bool,
    /// Whether events have dedup keys and delayed ones are cancelled.
    pub(crate) takes_back: bool,
}

impl Habits {
    fn draw(dice: &mut Rng) -> Self {
        let mut one_of = |count: u8| dice.u8(..count) == 0;
        Self {
            strays: one_of(3),
            savepoints: one_of(3),
            unwritable: one_of(4),
            versions: one_of(4),
            unreadable: false,
            takes_back: one_of(3),
        }
    }
}

/// One handler of the service.
#[derive(Clone, Debug)]
pub(crate) struct HandlerPlan {
    pub(crate) id: String,
    pub(crate) form: Form,
    pub(crate) fallback: bool,
    pub(crate) stop_on_first_failure: bool,
    pub(crate) on_failure: OnFailure,
    pub(crate) concurrency: Option<usize>,
    pub(crate) shared_transaction: Option<usize>,
    pub(crate) rate: Option<Rate>,
    /// The calls of all handlers that have this, on all nodes together.
    pub(crate) shared_rate: Option<SharedLimit>,
    /// The same for each account that the calls name.
    pub(crate) account_rate: Option<SharedLimit>,
    pub(crate) breaker: Option<CircuitBreaker>,
    pub(crate) group: Option<&'static str>,
    /// The retry policy, if it is not that of the outbox.
    pub(crate) retry: Option<RetryPolicy>,
    /// Whether the first and the second build have the handler.
    pub(crate) builds: (bool, bool),
}

/// The forms of handlers, with the size of their batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Single,
    Batch(usize),
    MixedBatch(usize),
    Transactional,
    TransactionalBatch(usize),
    TransactionalMixedBatch(usize),
}

impl Plan {
    /// Draws the plan of a seed.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let plan = with_timing(with_defaults(Self::draw_load_and_faults(seed)));
        if matches!(seed % 9, 1 | 6 | 8) && !plan.is_claimed() && plan.features.tenants.is_none() {
            return crate::tenants::with_tenants(plan, &mut Rng::with_seed(seed.rotate_left(32)));
        }
        plan
    }

    fn draw_load_and_faults(seed: u64) -> Self {
        let mut dice = Rng::with_seed(seed);
        let nodes = dice.usize(1..=3);
        let run = Duration::from_millis(dice.u64(3_000..10_000));
        let apart = dice.bool();
        let rate = |dice: &mut Rng| if apart { dice.u32(TRUE - 30..=TRUE + 30) } else { TRUE };
        let rates = (0..nodes).map(|_| rate(&mut dice)).collect();
        let count = dice.usize(1..=3);
        let handlers = (0..count).map(|number| HandlerPlan::draw(&mut dice, number)).collect();
        let config = config(&mut dice);
        let latency = if dice.bool() { USUAL } else { Duration::from_micros(dice.u64(..20_000)) };
        let (writers, keys) = (dice.usize(1..=4), dice.usize(1..=8));
        let pause = Duration::from_millis(dice.u64(50..1_000));
        let turn = Duration::from_millis(dice.u64(2..40));
        let faults = faults(&mut dice, nodes, run);
        let ids_again = dice.bool();
        let mut habits = Habits::draw(&mut dice);
        let rests = dice.u8(..6) == 0;
        let ids_between = [0, 0, 63, 1_023][dice.usize(..4)];
        habits.unreadable = dice.u8(..3) == 0;
        let mut plan = Self {
            seed,
            faults,
            run,
            ids_again,
            ids_between,
            rates,
            handlers,
            config,
            tuned: None,
            deploy_pause: Duration::ZERO,
            latency,
            writers,
            keys,
            pause,
            turn,
            habits,
            features: Features::default(),
            rests,
            server: None,
        };
        if dice.u8(..5) == 0 {
            plan = plan.claimed(&mut dice);
        }
        if dice.bool() {
            plan.config.retry.undecodable = OnUndecodable::Fail;
        }
        if !plan.is_claimed() && count > 1 && dice.u8(..5) < 2 {
            plan = plan.grouped(&mut dice);
        }
        if seed % 4 == 1 && crate::joins::suits(&plan) {
            return crate::joins::with_joins(plan, &mut dice);
        }
        if let Some(incident) = Incident::of_seed(seed).filter(|_| !plan.is_claimed()) {
            return with_incident(plan, incident, &mut dice);
        }
        if seed % 20 == 3 {
            plan = crate::sickness::with_sickness(plan, &mut dice);
        }
        if !plan.is_claimed() && nodes > 1 && dice.u8(..5) < 2 {
            plan = crate::takeover::with_early_takeover(plan, &mut dice);
        }
        let mut plan = with_features(plan, &mut dice);
        if plan.features.called_within.is_none() && matches!(seed % 7, 1 | 3) {
            plan = crate::row_faults::with_row_faults(plan, &mut Rng::with_seed(!seed));
        }
        let may_stall = !plan.is_claimed() && plan.features.called_within.is_none();
        if may_stall && seed % 8 == 7 {
            return crate::takeover::with_stall(plan, &mut dice);
        }
        let may_tune = plan.features.called_within.is_none();
        if may_tune && seed % 5 == 2 { crate::tuning::with_tuning(plan, &mut dice) } else { plan }
    }

    /// The plan as a process of the first or the second build sees it, on this node.
    pub(crate) fn of_process(&self, node: Option<usize>, second: bool) -> Self {
        let mut config = self.tuned.as_ref().filter(|_| second).unwrap_or(&self.config).clone();
        if self.features.tenants.is_some_and(|tenants| tenants.are_known_to(node)) {
            config.delivery.tenant_separator = Some(crate::tenants::SEPARATOR.to_owned());
        }
        Self { config, ..self.clone() }
    }

    /// The key with this number.
    pub(crate) fn key(&self, number: usize) -> String {
        self.features.tenants.map_or_else(|| format!("key-{number}"), |tenants| tenants.key(number))
    }

    /// The longer value of a setting in the two builds.
    pub(crate) fn longest(&self, setting: impl Fn(&Config) -> Duration) -> Duration {
        setting(&self.config).max(self.tuned.as_ref().map(setting).unwrap_or_default())
    }

    /// What a process with these settings promises the judge.
    pub(crate) fn limits(&self) -> What {
        let delivery = &self.config.delivery;
        let bounds = [
            (PLAIN_CALLS.to_owned(), delivery.concurrency as u64),
            (TRANSACTIONAL_CALLS.to_owned(), delivery.transactional_concurrency as u64),
        ];
        let shutdown = (self.config.cluster.graceful_shutdown_timeout * 96 / 100).saturating_sub(self.turn);
        What::Limits {
            bounds: bounds.into(),
            discard_noticed: nanoseconds(self.discard_noticed()),
            shutdown_waits: nanoseconds(shutdown),
        }
    }

    /// Whether either build can deliver every record.
    pub(crate) fn has_equal_builds(&self) -> bool {
        !self.habits.versions && self.handlers.iter().all(|handler| handler.builds == (true, true))
    }

    /// The same plan with two or more handlers in a group. They keep their forms, limits and fallbacks.
    fn grouped(mut self, dice: &mut Rng) -> Self {
        let members = dice.usize(2..=self.handlers.len());
        let stops = (self.handlers[0].stop_on_first_failure, self.handlers[0].on_failure);
        for handler in &mut self.handlers[..members] {
            handler.group = Some("group");
            // A build without a member cannot know which lane its records belong to.
            handler.builds = (true, true);
            (handler.stop_on_first_failure, handler.on_failure) = stops;
            let own = RetryPolicy::fixed(ms(dice, 20, 500)).max_retries(dice.u32(1..8));
            handler.retry = dice.bool().then_some(own.undecodable(self.config.retry.undecodable));
        }
        // The members take turns, so this keeps the load of a lane the same.
        self.pause *= members as u32;
        self
    }

    /// The same plan in claimed mode: no lane stops, and nobody joins a cluster.
    fn claimed(mut self, dice: &mut Rng) -> Self {
        self.config.mode = Mode::Claimed;
        self.config.schedule.order = OrderLevel::default();
        let least = 2 * self.config.database.call_timeout.max(self.config.delivery.poll_interval);
        self.config.delivery.claim_lease = least + ms(dice, 0, 3_000);
        for handler in &mut self.handlers {
            (handler.stop_on_first_failure, handler.on_failure) = (false, OnFailure::Continue);
        }
        self.faults.retain(|fault| !matches!(fault.kind, Kind::Evict(_)));
        self.rests = false;
        self
    }

    /// Whether a build meets payloads that it cannot read, and they fail at once.
    pub(crate) fn fails_undecodable(&self) -> bool {
        self.habits.versions && self.config.retry.undecodable == OnUndecodable::Fail
    }

    /// Whether the mode is claimed.
    pub(crate) fn is_claimed(&self) -> bool {
        self.config.mode == Mode::Claimed
    }

    /// The same plan with only these faults, by their indices.
    #[must_use]
    pub fn only(&self, places: &[usize]) -> Self {
        let faults = places.iter().filter_map(|place| self.faults.get(*place).copied());
        Self { faults: faults.collect(), ..self.clone() }
    }

    /// The bounds of a takeover as in `docs/guarantees.md`, on clocks that are up to 3 % slow. A handover
    /// also waits for calls.
    pub(crate) fn bounds(&self) -> Bounds {
        let takeover = self.longest(|config| config.cluster.stale_instance_timeout)
            + 3 * self.longest(|config| config.cluster.rebalance_interval)
            + Duration::from_secs(2);
        let handover = self.longest(|config| config.cluster.handover_timeout);
        Bounds { takeover: slow(takeover), settled: slow(takeover + handover) }
    }

    /// One poll interval, unless the statements take more than half of it. A real machine may stall any of them.
    fn discard_noticed(&self) -> Duration {
        let poll = self.config.delivery.poll_interval;
        let statements =
            if self.server.is_some() { self.config.database.call_timeout } else { 8 * self.latency };
        slow(poll.max(poll / 2 + statements)) + 2 * self.turn
    }

    /// Four poll intervals, a statement that a fault has left hanging, and the rest of a shared transaction.
    fn pause_noticed(&self) -> Duration {
        let shares = self.handlers.iter().any(|handler| handler.shared_transaction.is_some());
        slow(self.longest(|Config { delivery, database, .. }| {
            4 * delivery.poll_interval + database.call_timeout + delivery.handler_timeout * shares.into()
        }))
    }

    /// After a failed read, the list of handlers stays in use for another second.
    fn retirement_noticed(&self) -> Duration {
        slow(self.config.schedule.route_refresh + self.config.database.call_timeout) + Duration::from_secs(1)
    }

    /// The pauses before retries, without the times of polls and queues.
    fn backoff(&self, handler: &HandlerPlan) -> Backoff {
        let retry = handler.retry.as_ref().unwrap_or(&self.config.retry);
        let pauses = (1..=16).map_while(|failures| retry.delay(failures, Default::default(), 0.5));
        let pauses: Vec<Duration> = pauses.collect();
        let least = |pause: &Duration| nanoseconds((*pause * 97 / 100).saturating_sub(self.turn));
        let most = |pause: &Duration| nanoseconds(slow(*pause) + self.bounds().settled);
        let late = self.retries_late(handler).then_some(&LONGEST_LATE_DELAY);
        Backoff {
            least: pauses.iter().map(least).collect(),
            most: pauses.iter().chain(late).map(most).collect(),
        }
    }

    /// The expectations for the judge.
    pub(crate) fn expect(&self) -> Expect {
        let ids = |wanted: &dyn Fn(&HandlerPlan) -> bool| -> BTreeSet<String> {
            self.handlers.iter().filter(|plan| wanted(plan)).map(|plan| plan.id.clone()).collect()
        };
        let Bounds { takeover, settled } = self.bounds();
        let settled = nanoseconds(settled);
        let takeover = Takeover { bound: nanoseconds(takeover), settled };
        let backoff = self.handlers.iter().map(|handler| (handler.id.clone(), self.backoff(handler)));
        let groups =
            self.handlers.iter().filter_map(|handler| Some((handler.id.clone(), handler.group?.to_owned())));
        let called_within = self.features.called_within.filter(|_| self.server.is_none());
        let incident = self.features.incident.filter(|_| self.server.is_none());
        Expect {
            // A real machine stalls without a trace in the history.
            repeats: if self.server.is_none() { Repeats::Explained } else { Repeats::Any },
            first_call_within: incident.and_then(Incident::first_call_within).map(nanoseconds),
            backlog_prefix: incident.and_then(Incident::backlog_prefix).map(str::to_owned),
            sometimes: incident.and_then(Incident::must_reach).map(str::to_owned).into_iter().collect(),
            takeover: self.rests.then_some(takeover),
            head_waits: self.rests.then_some(settled),
            handover: settled,
            pause_noticed: self.server.is_none().then(|| nanoseconds(self.pause_noticed())),
            retirement_noticed: self.server.is_none().then(|| nanoseconds(self.retirement_noticed())),
            brackets_repairs: self.server.is_none(),
            explains_evictions: self.server.is_none(),
            joins: (self.features.joins && self.server.is_none() && !crate::joins::has_failures(self.seed))
                .then(crate::joins::bounds),
            backoff: backoff.collect(),
            groups: groups.collect(),
            order: match self.config.schedule.order {
                OrderLevel::Strict => Order::Strict,
                _ => Order::Causal,
            },
            ownership: !self.is_claimed(),
            claimed: self.is_claimed(),
            passes_failures: ids(&|plan| !self.is_claimed() && !plan.stop_on_first_failure),
            passes_failed: ids(&|plan| !self.is_claimed() && plan.on_failure == OnFailure::Continue),
            transactional: ids(&|plan| plan.form.is_transactional()),
            breakers: ids(&|plan| plan.breaker.is_some()),
            late_retries: ids(&|plan| self.retries_late(plan)),
            fallbacks: ids(&|plan| plan.fallback),
            shared_transactions: ids(&|plan| plan.shared_transaction.is_some()),
            unavailable_counts: self.features.called_within.is_some(),
            max_unavailable: Some(nanoseconds(self.config.retry.max_unavailable * 96 / 100)),
            counts_after: called_within.map(|_| nanoseconds(self.config.retry.max_unavailable * 104 / 100)),
            called_within: called_within.map(nanoseconds),
            adopts_groups: self.features.adopts,
            // A suspended call is open until its instance learns of the eviction. `judge_evictions` sees that it rests.
            excusing: Expect::default().excusing.into_iter().chain(["cut".to_owned()]).collect(),
            all_stopped: true,
            forgets: Some(Duration::from_secs(2).as_nanos() as u64),
            ..Expect::default()
        }
    }
}

impl HandlerPlan {
    fn draw(dice: &mut Rng, number: usize) -> Self {
        let size = dice.usize(2..12);
        let form = match dice.u8(..8) {
            0 => Form::Batch(size),
            1 => Form::MixedBatch(size),
            2 => Form::Transactional,
            3 => Form::TransactionalBatch(size),
            4 => Form::TransactionalMixedBatch(size),
            _ => Form::Single,
        };
        let builds = match dice.u8(..8) {
            // Both builds have the first handler, so that every event has one.
            0 if number > 0 => (true, false),
            1 if number > 0 => (false, true),
            _ => (true, true),
        };
        let stop_on_first_failure = dice.u8(..6) > 0;
        let goes_on = !stop_on_first_failure || dice.u8(..4) == 0;
        Self {
            id: format!("handler-{number}"),
            form,
            fallback: dice.u8(..3) == 0,
            stop_on_first_failure,
            on_failure: if goes_on { OnFailure::Continue } else { OnFailure::Block },
            concurrency: (dice.u8(..5) == 0).then(|| dice.usize(1..4)),
            shared_transaction: None,
            rate: None,
            shared_rate: None,
            account_rate: None,
            breaker: None,
            group: None,
            retry: None,
            builds,
        }
    }
}

impl Form {
    pub(crate) fn is_transactional(self) -> bool {
        matches!(self, Self::Transactional | Self::TransactionalBatch(_) | Self::TransactionalMixedBatch(_))
    }
}

/// A time as a clock that is 3 % slow measures it.
fn slow(time: Duration) -> Duration {
    time * 104 / 100
}

fn nanoseconds(time: Duration) -> u64 {
    time.as_nanos() as u64
}

fn faults(dice: &mut Rng, nodes: usize, run: Duration) -> Vec<Fault> {
    let mut kinds: Vec<u8> = (0..Fault::KINDS).collect();
    dice.shuffle(&mut kinds);
    kinds.truncate(dice.usize(1..=kinds.len()));
    let count = dice.usize(..12);
    let mut faults: Vec<Fault> = (0..count).map(|_| Fault::draw(dice, nodes, run, &kinds)).collect();
    faults.sort_by_key(|fault| fault.at);
    faults
}
