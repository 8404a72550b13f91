//! A process: a separate runtime and clock.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use fastrand::Rng;
use futures::future::join_all;
use keylane::{
    HandlerError, Observer, Outbox, Running, Signal, admin::TroubleCause, handler::HandlerCall,
    rules::cluster::lease,
};
use keylane_checker::{Invariant, Violation, What};
use tokio::{runtime::Runtime, time::Instant};

use crate::{
    backend::Backend,
    client::Client,
    features::first_id,
    handlers,
    panics::panicking,
    plan::{HandlerPlan, Plan},
    shared::Shared,
    stray::Kept,
    time::TRUE,
    timing, writer,
};

pub(crate) const TROUBLE: &str = "failed statement or lapsed lease";

/// The present identity of a process's workers, and the end of their lease.
#[derive(Debug, Default)]
pub(crate) struct Identity {
    instance: Mutex<String>,
    beat_sent: AtomicU64,
}

impl Identity {
    pub(crate) fn instance(&self) -> String {
        lock(&self.instance).clone()
    }

    pub(crate) fn is_now(&self, instance: String) {
        *lock(&self.instance) = instance;
    }

    pub(crate) fn beat_sent(&self, at: u64) {
        self.beat_sent.store(at, Relaxed);
    }
}

/// What a process and its tasks share.
pub(crate) struct Process {
    pub(crate) world: Arc<Shared>,
    pub(crate) name: String,
    node: Option<usize>,
    pub(crate) identity: Arc<Identity>,
    /// Whether the process is dead and must write nothing.
    pub(crate) dead: AtomicBool,
    /// The number of lapses of the lease, at which calls were cancelled or suspended.
    pub(crate) lapses: AtomicU64,
    /// The time of its last early eviction.
    pub(crate) evicted_at: AtomicU64,
    rate: u32,
    running: Mutex<Option<Running>>,
    /// Whether the workers have started.
    started: AtomicBool,
    left: AtomicBool,
    shutdown_timeout: Duration,
    /// When its shutdown cancels the remaining calls, once it has begun.
    pub(crate) cancels_at: OnceLock<Instant>,
    /// The calls under way of plain and of transactional handlers, with the most at once.
    pub(crate) calls: [Calls; 2],
    /// The last transaction that a handler has kept.
    pub(crate) kept: Mutex<Option<Kept>>,
}

/// The number of calls at once.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    now: AtomicU64,
    most: AtomicU64,
}

impl Calls {
    /// A call begins. Returns the number of calls if it is the highest so far.
    pub(crate) fn begin(&self) -> Option<u64> {
        let now = self.now.fetch_add(1, Relaxed) + 1;
        (self.most.fetch_max(now, Relaxed) < now).then_some(now)
    }

    pub(crate) fn running(&self) -> u64 {
        self.now.load(Relaxed)
    }

    pub(crate) fn end(&self) {
        self.now.fetch_sub(1, Relaxed);
    }
}

/// A process, seen from the world.
pub(crate) struct Node {
    pub(crate) process: Arc<Process>,
    runtime: Runtime,
    /// The time of the turns that the process has missed.
    missed: Duration,
    /// The end of the last turn on the process's clock. Timers fire at full milliseconds, so a turn may last up to one
    /// longer: the next one is shorter, or the clock would run ahead of its rate.
    due: Option<Instant>,
    pub(crate) frozen: bool,
    pub(crate) is_latest: bool,
    /// The time for which the process has run since it was last frozen.
    pub(crate) awake_for: Duration,
}

/// The process to start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Start {
    /// The index among the nodes; `None` for a process without workers, which has only writers.
    pub(crate) node: Option<usize>,
    pub(crate) count: u32,
    /// Whether the process runs the second build.
    pub(crate) second: bool,
    /// Whether the process has the handlers of both builds.
    pub(crate) all: bool,
    pub(crate) writers: usize,
}

impl Start {
    pub(crate) fn has(self, handler: &HandlerPlan) -> bool {
        self.all || if self.second { handler.builds.1 } else { handler.builds.0 }
    }

    /// Whether the process has all that the second build has added.
    pub(crate) fn is_latest(self) -> bool {
        self.second || self.all
    }
}

impl Process {
    pub(crate) fn note(&self, what: What) {
        if self.dead.load(Relaxed) {
            return;
        }
        let precedes_write = matches!(what, What::CallEnded { .. } | What::Committing { .. });
        self.world.recorder.note(&self.name, what);
        // SQLite rounds times down, and the write must not seem to come first.
        if precedes_write && self.world.server.as_ref().is_some_and(|server| server.is_file) {
            #[expect(
                clippy::disallowed_methods,
                reason = "a call also ends in its drop, which cannot await"
            )]
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// How faults name the process. In real time its instance is known only afterward.
    pub(crate) fn label(&self) -> String {
        if self.world.server.is_some() {
            return self.name.clone();
        }
        match &*lock(&self.running) {
            // In claimed mode, a fault can precede the first claim under a new identity.
            Some(running) if self.started.load(Relaxed) => running.instance().to_string(),
            _ => self.identity.instance(),
        }
    }

    pub(crate) fn has_sick_handlers(&self) -> bool {
        self.node.is_some_and(|node| lock(&self.world.weather).fails_handlers_of(node))
    }

    /// Notes a fault that no plan has drawn: real servers and busy machines cause their own.
    pub(crate) fn met_trouble(&self) {
        if self.world.server.is_some() {
            self.note(What::Saw { what: TROUBLE.to_owned() });
        }
    }
}

impl Node {
    pub(crate) fn start<DB: Backend>(world: &Arc<Shared>, plan: &Plan, start: Start) -> Self {
        let Start { node, count, .. } = start;
        let name = node.map_or_else(|| "producer".to_owned(), |node| format!("node-{node}.{count}"));
        let own_plan = plan.of_process(start.node, start.second);
        let process = Arc::new(Process {
            world: Arc::clone(world),
            name,
            node,
            identity: Arc::default(),
            dead: AtomicBool::new(false),
            lapses: AtomicU64::new(0),
            evicted_at: AtomicU64::new(0),
            rate: node.map_or(TRUE, |node| plan.rates[node]),
            running: Mutex::default(),
            started: AtomicBool::new(false),
            left: AtomicBool::new(node.is_none()),
            shutdown_timeout: own_plan.config.cluster.graceful_shutdown_timeout,
            cancels_at: OnceLock::new(),
            calls: Default::default(),
            kept: Mutex::default(),
        });
        let runtime = runtime(world.seed_of(&process.name), world.server.is_none());
        process.note(own_plan.limits());
        // A handler that is removed by the deploy that adopts its group is a member in neither build.
        let lacked = plan.handlers.iter().filter(|handler| {
            node.is_some()
                && (!start.has(handler) || plan.features.adopts && !start.is_latest() && !handler.builds.1)
        });
        if let Some(handlers) =
            Some(BTreeSet::from_iter(lacked.map(|it| it.id.clone()))).filter(|it| !it.is_empty())
        {
            let outside = plan.handlers.iter().filter(|it| handlers.contains(&it.id) && start.has(it));
            process.note(What::Lacks { outside: outside.map(|it| it.id.clone()).collect(), handlers });
        }
        runtime.spawn(run::<DB>(Arc::clone(&process), own_plan, start));
        Self {
            process,
            runtime,
            missed: Duration::ZERO,
            due: None,
            frozen: false,
            is_latest: start.is_latest(),
            awake_for: Duration::ZERO,
        }
    }

    /// Lets the process run for this time of the true clock.
    pub(crate) fn turn(&mut self, time: Duration) {
        self.awake_for = if self.frozen { Duration::ZERO } else { self.awake_for + time };
        if self.frozen {
            self.missed += time;
            return;
        }
        if self.process.world.server.is_some() {
            return self.runtime.block_on(async { tokio::time::sleep(time).await });
        }
        let (rate, missed) = (self.process.rate, std::mem::take(&mut self.missed));
        let (clock, begun) = (&self.process.world.time, self.due);
        let due = self.runtime.block_on(async {
            let due = begun.unwrap_or_else(Instant::now) + (missed + time) * rate / TRUE;
            if !missed.is_zero() {
                tokio::time::advance(missed * rate / TRUE).await;
            }
            clock.turn_begins(rate);
            tokio::time::sleep_until(due).await;
            due
        });
        self.due = Some(due);
        clock.turn_ends();
    }

    /// Ends the process as `kill -9` does.
    pub(crate) fn kill(self) {
        self.process.dead.store(true, Relaxed);
        let running = lock(&self.process.running).take();
        drop(self.runtime);
        drop(running);
    }

    /// Ends a process that has shut down. Calls that were cancelled end with it.
    pub(crate) fn exit(self) {
        drop(self.runtime);
        self.process.dead.store(true, Relaxed);
    }

    /// Begins to shut down, once the process has started.
    pub(crate) fn leave(&self) {
        let process = Arc::clone(&self.process);
        self.runtime.spawn(async move {
            loop {
                let running = lock(&process.running).take();
                if let Some(running) = running {
                    process.note(What::Stopping);
                    process.cancels_at.get_or_init(|| Instant::now() + process.shutdown_timeout);
                    running.shutdown().await;
                    return process.left.store(true, Relaxed);
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
    }

    /// Whether its workers have started and, unless the mode is claimed, joined the cluster.
    pub(crate) fn has_joined(&self) -> bool {
        self.process.started.load(Relaxed) || !self.process.identity.instance().is_empty()
    }

    /// Whether `start` has returned, and no shutdown has begun.
    pub(crate) fn is_running(&self) -> bool {
        lock(&self.process.running).is_some()
    }

    /// Whether its workers have shut down.
    pub(crate) fn has_left(&self) -> bool {
        self.process.left.load(Relaxed)
    }

    /// Runs a task on the process.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }
}

pub(crate) fn runtime(seed: u64, is_paused: bool) -> Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    if is_paused {
        builder.enable_time().start_paused(true)
    } else {
        builder.enable_all()
    };
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let _ = seed;
    #[expect(clippy::expect_used, reason = "nothing can be played without it")]
    builder.build().expect("a runtime")
}

/// Runs the `main` of a process.
async fn run<DB: Backend>(process: Arc<Process>, plan: Plan, start: Start) {
    let world = &process.world;
    let dice = |what: &str| Rng::with_seed(world.seed_of(&format!("{} {what}", process.name)));
    let own = DB::pool(Client::new(world, &plan, start.node, None, dice("writes")));
    let workers = Client::new(world, &plan, start.node, Some(Arc::clone(&process.identity)), dice("works"));
    let workers = DB::pool(workers);
    let handling = DB::pool(Client::new(world, &plan, start.node, None, dice("handles")));
    let handlers =
        start.node.map(|_| handlers::of::<DB>(&process, &plan, start, &handling)).unwrap_or_default();
    let stale = plan.config.cluster.stale_instance_timeout;
    let has_one_group = plan.features.one_group && (start.is_latest() || !plan.features.adopts);
    let builder = Outbox::builder(workers);
    let builder = if plan.features.hooks { builder.around(hook::<DB>) } else { builder };
    let builder = timing::declare(builder, world, &plan);
    let built = if has_one_group { builder.group_handlers("group") } else { builder }
        .config(plan.config.clone())
        .handlers(handlers)
        .observer(Watch { process: Arc::clone(&process), stale, claims: plan.is_claimed() })
        .observer(Hostile(Mutex::new(dice("observes"))))
        .build()
        .await;
    #[expect(clippy::expect_used, reason = "a plan that is refused is a fault of the plan")]
    let outbox = built.expect("an outbox");
    let writers = (0..start.writers).map(|number| {
        let dice = dice(&format!("writer {number}"));
        writer::write(Arc::clone(&process), outbox.clone(), own.clone(), plan.clone(), start, dice)
    });
    // The writers share one task. A dropped runtime drops its tasks in an order that depends on numbers
    // shared by all threads, and the locks of transactions would be freed in that order.
    tokio::spawn(join_all(writers));
    if start.node.is_none() {
        return;
    }
    process.note(What::Starting);
    loop {
        match outbox.start().await {
            Ok(running) => {
                process.note(What::Started);
                process.started.store(plan.is_claimed(), Relaxed);
                return drop(lock(&process.running).replace(running));
            }
            // A service that cannot start is started again.
            Err(_) => tokio::time::sleep(Duration::from_millis(500)).await,
        }
    }
}

async fn hook<DB: Backend>(call: HandlerCall<'_, DB>) -> Result<(), HandlerError> {
    call.run().await
}

/// Writes the signals of the workers to the history.
struct Watch {
    process: Arc<Process>,
    stale: Duration,
    /// Whether the mode is claimed, in which a process has no lease of its own.
    claims: bool,
}

impl Observer for Watch {
    fn on(&self, signal: &Signal) {
        let process = &self.process;
        let saw = |what: &str| process.note(What::Saw { what: what.to_owned() });
        let is_real = process.world.server.is_some();
        match signal {
            Signal::StoreFailed { .. } => process.met_trouble(),
            Signal::Joined { instance } => process.identity.is_now(instance.to_string()),
            // In claimed mode it says only that the database answers again.
            Signal::BeatAnswered if !self.claims && !is_real => {
                let trusted = lease::trusted_until(Duration::ZERO, self.stale) * TRUE / process.rate;
                let sent = process.identity.beat_sent.load(Relaxed);
                // Nodes take turns, so their clocks can be apart by one turn.
                let until = sent + (trusted + process.world.turn).as_nanos() as u64;
                process.note(What::LeaseUntil { instance: process.identity.instance(), until });
            }
            // When a heartbeat was sent is not known, so the history has only the end of a lease.
            Signal::LeaseLapsed if is_real => {
                for until in [0, u64::MAX] {
                    process.note(What::LeaseUntil { instance: process.identity.instance(), until });
                }
                process.met_trouble();
            }
            Signal::LeaseLapsed => {
                process.lapses.fetch_add(1, Relaxed);
                process.note(What::LeaseLapsed { instance: process.identity.instance() });
            }
            Signal::Evicted { .. } => saw("evicted"),
            Signal::Ejected { instance, trouble, .. } if !is_real => {
                let handler = trouble.handler.as_deref().filter(|_| trouble.cause == TroubleCause::Handler);
                let handler = handler.map(|id| first_id(id).to_owned());
                process.note(What::Ejected { instance: instance.to_string(), handler });
            }
            Signal::ClaimsLost { .. } => saw("claims lost"),
            Signal::ServerChanged { .. } => saw("server changed"),
            Signal::PeerEvicted { silent_for: Some(time), instance } if *time < self.stale && !is_real => {
                lock(&process.world.evicted_early).push(instance.to_string());
                saw("early eviction");
            }
            Signal::PeerEvicted { .. } => saw("peer evicted"),
            Signal::ObservationInterrupted => saw("observation interrupted"),
            Signal::LostReplyResolved { applied: true } => saw("lost reply was applied"),
            Signal::LostReplyResolved { applied: false } => saw("lost reply was not applied"),
            Signal::Unroutable { .. } => saw("unroutable"),
            Signal::Undecodable { .. } => saw("undecodable"),
            Signal::FallbackTaken { .. } => saw("fallback"),
            Signal::TargetUnavailable { .. } => saw("target unavailable"),
            Signal::ShutdownForced { .. } if !is_real => {
                process.note(What::ShutdownForced { instance: process.identity.instance() });
            }
            Signal::RecordFailed { .. } => saw("record failed"),
            Signal::CrashesSuspected { .. } => saw("crashes suspected"),
            Signal::CircuitClosed { .. } => saw("circuit closed"),
            Signal::PausesChanged { .. } => saw("paused"),
            Signal::ClaimsOutlived { .. } => saw("claims outlived"),
            Signal::Quarantined { .. } | Signal::WorkersDied { .. } => {
                process.world.recorder.object(Violation {
                    invariant: Invariant::NoLoss,
                    text: format!("the library says {signal:?}"),
                    excerpt: Vec::new(),
                })
            }
            _ => {}
        }
    }
}

/// An observer that panics now and then.
struct Hostile(Mutex<Rng>);

impl Observer for Hostile {
    fn on(&self, _: &Signal) {
        if lock(&self.0).u8(..50) == 0 {
            panicking("the observer");
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
