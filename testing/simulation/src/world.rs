//! The world: nodes take turns, faults begin and end, and in the end all work must be done.

mod calm;
mod ending;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    marker::PhantomData,
    sync::Arc,
    time::Duration,
};

use fastrand::Rng;
use keylane::{
    Outbox,
    inner::{StoreSettings, Tables, conditions::Moment},
    memory::Memory,
};
use keylane_checker::{Event, Invariant, Report, Violation, What};

use crate::{
    backend::Backend,
    client::Client,
    fault::{Fault, Kind},
    node::{Node, Start, lock},
    operator, panics,
    plan::Plan,
    recorder::{Finished, Keep},
    shared::Shared,
};

const LONGEST_START: Duration = Duration::from_secs(60);

/// The result of one run.
#[derive(Debug)]
pub struct Outcome {
    /// The report, or the violation.
    pub verdict: Result<Report, Violation>,
    /// The number of events in the history.
    pub events: u64,
    /// A hash of the history, if it was asked for.
    pub hash: Option<u64>,
    /// The history, if it was asked for.
    pub history: Vec<Event>,
}

/// Plays a plan to its end.
#[must_use]
pub fn play(plan: &Plan, keep_history: bool, hash: bool) -> Outcome {
    let keep = match (keep_history, hash) {
        (true, _) => Keep::Events,
        (false, true) => Keep::Hash,
        (false, false) => Keep::Verdict,
    };
    keylane::inner::seed_identities(plan.seed);
    play_on::<Memory>(plan, keep)
}

pub(crate) fn play_on<DB: Backend>(plan: &Plan, keep: Keep) -> Outcome {
    panics::watch();
    let Finished { verdict, count, hash, events } = World::<DB>::new(plan, keep).play();
    Outcome { verdict, events: count, hash, history: events }
}

/// The instances that a fault has affected. `None` stands for all.
type Struck = Vec<Option<String>>;

struct World<'a, DB> {
    database: PhantomData<DB>,
    plan: &'a Plan,
    shared: Arc<Shared>,
    dice: Rng,
    now: Duration,
    /// The nodes by their indices; empty while the process is away.
    nodes: Vec<Option<Node>>,
    /// The number of starts per node.
    starts: Vec<u32>,
    producer: Node,
    /// The faults to come, and the active ones by their end.
    to_come: VecDeque<(usize, Fault)>,
    under_way: BTreeMap<(Duration, usize), (Fault, Struck)>,
    moments: BTreeMap<usize, (Moment, u64)>,
    /// The nodes that shut down, and those to be replaced by the second build.
    leaving: BTreeSet<usize>,
    to_deploy: VecDeque<usize>,
    next_replacement: Duration,
    second: bool,
}

impl<'a, DB: Backend> World<'a, DB> {
    fn new(plan: &'a Plan, keep: Keep) -> Self {
        let shared = Arc::new(Shared::new(plan, keep));
        let start = Start { node: None, count: 1, second: false, all: false, writers: 1 };
        let producer = Node::start::<DB>(&shared, plan, start);
        let mut world = Self {
            database: PhantomData,
            plan,
            dice: Rng::with_seed(shared.seed_of("the world")),
            shared,
            now: Duration::ZERO,
            nodes: plan.rates.iter().map(|_| None).collect(),
            starts: vec![0; plan.rates.len()],
            producer,
            to_come: plan.faults.iter().copied().enumerate().collect(),
            under_way: BTreeMap::new(),
            moments: BTreeMap::new(),
            leaving: BTreeSet::new(),
            to_deploy: VecDeque::new(),
            next_replacement: Duration::ZERO,
            second: false,
        };
        world.hire_operator();
        (0..world.nodes.len()).for_each(|node| world.start(node));
        world
    }

    /// Starts a person at a process without workers.
    fn hire_operator(&self) {
        let (world, process) = (&self.shared, Arc::clone(&self.producer.process));
        let dice = |what: &str| Rng::with_seed(world.seed_of(what));
        let client = Client::of_operator(world, dice("the operator's calls"));
        let (dice, plan) = (dice("the operator"), self.plan.clone());
        self.producer.spawn(async move {
            if let Ok(outbox) = Outbox::builder(DB::pool(client)).config(plan.config.clone()).build().await {
                operator::operate(process, outbox.admin(), plan, dice).await;
            }
        });
    }

    fn play(mut self) -> Finished {
        // Only a handler that has been published can be renamed, and a busy server may take until after the deploy for that.
        while self.plan.server.is_some()
            && self.plan.features.renames
            && self.now < LONGEST_START
            && !self.nodes.iter().flatten().any(Node::is_running)
        {
            self.turns();
        }
        while self.now < self.plan.run || !self.under_way.is_empty() {
            if self.shared.recorder.has_failed() {
                return self.end();
            }
            self.faults_begin();
            self.strike_new_instances();
            self.faults_end();
            self.see_to_departures();
            self.turns();
        }
        self.settle();
        self.end()
    }

    /// Gives all nodes a turn.
    fn turns(&mut self) {
        let most = self.plan.turn.as_millis() as u64;
        let turn = Duration::from_millis(self.dice.u64(1..=most));
        if self.plan.server.is_some() {
            self.turns_at_once(turn)
        } else {
            self.turns_in_order(turn)
        }
        crate::takeover::judge_evictions(&self.shared, &self.nodes, self.plan.features.cancels);
        if !self.under_way.is_empty()
            || !self.nodes.iter().all(|node| node.as_ref().is_some_and(Node::is_running))
        {
            lock(&self.shared.ticks).disturbed_at = self.shared.time.now();
        }
        if self.second && self.nodes.iter().flatten().all(|node| node.is_latest) {
            self.shared.roll_out();
        }
        judge_panics(&self.shared);
    }

    fn turns_in_order(&mut self, turn: Duration) {
        let mut order: Vec<usize> = (0..=self.nodes.len()).collect();
        self.dice.shuffle(&mut order);
        for place in order {
            match self.nodes.get_mut(place) {
                Some(node) => node.iter_mut().for_each(|node| node.turn(turn)),
                None => self.producer.turn(turn),
            }
        }
        self.now += turn;
        self.shared.time.pass(turn);
    }

    /// In real time. Faults still begin between turns, when no process runs.
    fn turns_at_once(&mut self, turn: Duration) {
        std::thread::scope(|scope| {
            for node in self.nodes.iter_mut().flatten().chain([&mut self.producer]) {
                scope.spawn(move || {
                    node.turn(turn);
                    judge_panics(&node.process.world);
                });
            }
        });
        self.now = Duration::from_nanos(self.shared.time.now());
    }

    fn start(&mut self, node: usize) {
        self.starts[node] += 1;
        let writers = self.plan.writers.div_ceil(self.nodes.len());
        let all = self.shared.is_settling() && !self.plan.has_equal_builds();
        let start = Start { node: Some(node), count: self.starts[node], second: self.second, all, writers };
        self.nodes[node] = Some(Node::start::<DB>(&self.shared, self.plan, start));
    }

    fn faults_begin(&mut self) {
        while let Some((place, fault)) = self.to_come.front().copied()
            && fault.at <= self.now
        {
            self.to_come.pop_front();
            self.fault_begins(place, fault);
        }
    }

    fn fault_begins(&mut self, place: usize, fault: Fault) {
        let struck = fault.node().and_then(|node| self.nodes[node].as_ref());
        if fault.node().is_some() && struck.is_none() {
            return; // The process is away.
        }
        let instance = struck.map(|node| node.process.label());
        let name = fault.name().to_owned();
        let at =
            self.shared.recorder.note("world", What::FaultBegan { fault: name, instance: instance.clone() });
        self.under_way.insert((self.now + fault.lasts, place), (fault, vec![instance]));
        match fault.kind {
            Kind::Crash(node) => {
                self.leaving.remove(&node);
                self.nodes[node].take().into_iter().for_each(Node::kill);
            }
            Kind::Pause(node) => self.nodes[node].iter_mut().for_each(|node| node.frozen = true),
            Kind::Leave(node) => self.leave(node),
            Kind::FailOver => {
                self.moments.insert(place, (self.shared.pool.moment(), at));
            }
            Kind::Evict(node) => self.evict(node),
            Kind::Cut(node) => {
                let instance = self.nodes[node].as_ref().map(|node| node.process.identity.instance().parse());
                if let Some(Ok(instance)) = instance {
                    self.shared.pool.cut_session(instance);
                }
            }
            Kind::Deploy => {
                self.second = !self.second;
                self.to_deploy = (0..self.nodes.len()).collect();
            }
            _ => lock(&self.shared.weather).begin(place, fault),
        }
    }

    /// A network fault or a sickness belongs to a node, so it also affects the instances that join there while it lasts.
    fn strike_new_instances(&mut self) {
        let stays = |fault: &Fault| fault.is_of_network() || matches!(fault.kind, Kind::Sick(..));
        for (fault, struck) in self.under_way.values_mut().filter(|(fault, _)| stays(fault)) {
            let Some(node) = fault.node().and_then(|node| self.nodes[node].as_ref()) else { continue };
            let instance = Some(node.process.label());
            if !struck.contains(&instance) {
                struck.push(instance.clone());
                self.shared
                    .recorder
                    .note("world", What::FaultBegan { fault: fault.name().to_owned(), instance });
            }
        }
    }

    fn faults_end(&mut self) {
        while let Some(first) = self.under_way.first_entry()
            && first.key().0 <= self.now
        {
            let ((_, place), (fault, struck)) = first.remove_entry();
            match fault.kind {
                Kind::Crash(node) | Kind::Leave(node) => {
                    if self.nodes[node].is_none() && !self.is_away(node) {
                        self.start(node);
                    }
                }
                Kind::Pause(node) => self.nodes[node].iter_mut().for_each(|node| node.frozen = false),
                Kind::FailOver => self.fail_over(place),
                Kind::Evict(_) | Kind::Cut(_) | Kind::Deploy => {}
                _ => lock(&self.shared.weather).end(place),
            }
            // A crash has no end. The checker counts the others, so each needs its own.
            for instance in struck.into_iter().filter(|_| !matches!(fault.kind, Kind::Crash(_))) {
                let fault = fault.name().to_owned();
                self.shared.recorder.note("world", What::FaultEnded { fault, instance });
            }
        }
    }

    /// Whether an active fault keeps the process from starting.
    fn is_away(&self, node: usize) -> bool {
        let mut faults = self.under_way.values();
        faults.any(|(fault, _)| matches!(fault.kind, Kind::Leave(of) | Kind::Crash(of) if of == node))
    }

    fn fail_over(&mut self, place: usize) {
        if let Some((moment, at)) = self.moments.remove(&place) {
            // A later failover must not go back to a moment that this one loses.
            self.moments.retain(|_, (_, of)| *of < at);
            self.shared.pool.fail_over(moment, self.plan.ids_again);
            lock(&self.shared.ticks).fail_over(at);
            lock(&self.shared.rated_calls).fail_over(self.shared.time.now());
            self.shared.recorder.note("database", What::FailedOver { back_to: at });
        }
    }

    fn leave(&mut self, node: usize) {
        if let Some(leaving) = &self.nodes[node]
            && self.leaving.insert(node)
        {
            leaving.leave();
        }
    }

    fn evict(&self, node: usize) {
        let Some(victim) = &self.nodes[node] else { return };
        let Ok(instance) = victim.process.identity.instance().parse() else { return };
        let config = &self.plan.config;
        let Ok(tables) = Tables::new(config.schema.as_deref(), &config.table_prefix) else { return };
        let settings = StoreSettings {
            tables,
            completed: self.plan.config.retention.completed,
            call_timeout: self.shared.call_timeout,
            ..StoreSettings::default()
        };
        let dice = Rng::with_seed(self.dice.clone().u64(..));
        let client = Client::new(&self.shared, self.plan, None, None, dice);
        self.producer.spawn(async move {
            if let Ok(store) = DB::open(&DB::pool(client), settings) {
                let _ = store.evict(instance, None).await;
            }
        });
    }

    /// Removes processes that have shut down. A deploy starts the next build at once.
    fn see_to_departures(&mut self) {
        let left = |node: &usize| self.nodes[*node].as_ref().is_none_or(Node::has_left);
        let left: Vec<usize> = self.leaving.iter().copied().filter(left).collect();
        for node in left {
            self.leaving.remove(&node);
            self.nodes[node].take().into_iter().for_each(Node::exit);
            if !self.is_away(node) {
                self.start(node);
            }
        }
        if self.leaving.is_empty()
            && self.now >= self.next_replacement
            && let Some(node) = self.to_deploy.pop_front()
        {
            self.next_replacement = self.now + self.plan.deploy_pause;
            self.leave(node);
        }
    }

    fn end(self) -> Finished {
        let Self { shared, nodes, producer, .. } = self;
        nodes.into_iter().flatten().chain([producer]).for_each(Node::kill);
        shared.recorder.finish()
    }
}

fn judge_panics(world: &Shared) {
    if let Some(text) = panics::take() {
        world.recorder.object(Violation { invariant: Invariant::Crash, text, excerpt: Vec::new() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_faults_each_begin_and_end_for_an_instance_that_joins_during_them() {
        let slow = |seconds| Fault {
            at: Duration::ZERO,
            lasts: Duration::from_secs(seconds),
            kind: Kind::Slow(Some(0), 5),
        };
        let plan = (0..).map(Plan::draw).find(|plan| !plan.is_claimed()).unwrap();
        let history = play(&Plan { faults: vec![slow(2), slow(3)], ..plan }, true, false).history;
        let instance = history.iter().find_map(|event| match &event.what {
            What::LeaseUntil { instance, .. } if event.process == "node-0.1" && !instance.is_empty() => {
                Some(instance.clone())
            }
            _ => None,
        });
        let count = |what| history.iter().filter(|event| event.what == what).count();
        assert_eq!(count(What::FaultBegan { fault: "slow".to_owned(), instance: instance.clone() }), 2);
        assert_eq!(count(What::FaultEnded { fault: "slow".to_owned(), instance }), 2);
    }
}
