//! Replicas with the default settings and breaker, each of which can develop a fault of its own, on the paused clock.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use keylane::{
    CircuitBreaker, Config, Delivery, HandlerError, Outbox, Registration, Running, Signal,
    TransactionalHandler,
    admin::{Admin, Lane},
    inner::conditions::{Conditions, Passage, Written},
    memory::{self, Memory, MemoryConnection, MemoryPool},
};
use tokio::time::{Instant, sleep};

use crate::{
    guarantees::leases::s,
    ledger::{Ledger, Placed, Step, placed, typed},
    recorder::Recorder,
};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Fault {
    #[default]
    None,
    Errors,
    Unavailable,
    Hangs,
    PermanentErrors,
    RateLimited,
    Defers,
    Skips,
    Slow,
    LeakedPool,
    Fetches,
    Settles,
    /// Calls fail, and no further connection can be opened.
    NoFiles,
    Reports,
    /// Each report takes this long.
    SlowReports(Duration),
    /// Calls fail, and it takes seconds to mark its row as draining.
    SlowToDrain,
    /// It takes seconds to find its server, and to read the pauses.
    SlowToJoin,
    /// One call in 20 succeeds.
    MostlyErrors,
    /// One call in this many succeeds, and the others hang.
    MostlyHangs(u32),
    /// No key can stop or resume.
    LockedLanes,
}

/// The fault of one replica, which its handlers and its way to the database share.
#[derive(Debug, Default)]
pub(super) struct Condition {
    fault: Mutex<Fault>,
    /// The handlers whose calls fail, whatever the fault.
    pub(super) failing: Mutex<Vec<&'static str>>,
    sends: AtomicU32,
    /// The names of its calls of the database.
    pub(super) calls: Mutex<Vec<&'static str>>,
}

impl Condition {
    fn fault(&self) -> Fault {
        *self.fault.lock().unwrap()
    }
}

impl Conditions for Condition {
    fn meet(&self, call: &'static str) -> Passage {
        self.calls.lock().unwrap().push(call);
        let before = match (self.fault(), call) {
            (Fault::LeakedPool, "begin") => s(5),
            (Fault::SlowToDrain, "drain") | (Fault::SlowToJoin, "server" | "switches") => {
                return Passage { before: s(3), ..Passage::default() };
            }
            (Fault::SlowReports(before), "report") => return Passage { before, ..Passage::default() },
            (Fault::Reports, "report") | (Fault::Settles, "settle") | (Fault::NoFiles, "connect") => {
                Duration::ZERO
            }
            (Fault::Fetches, _) if call.starts_with("fetch") || call.starts_with("scan") => Duration::ZERO,
            _ => return Passage::default(),
        };
        Passage { before, fault: Some(memory::Fault::NotApplied), ..Passage::default() }
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, _: Vec<Written>) {}

    fn is_lane_locked(&self, _: &Lane) -> bool {
        self.fault() == Fault::LockedLanes
    }
}

pub(super) struct Replica {
    pub(super) outbox: Outbox<Memory>,
    pub(super) running: Running,
    pub(super) signals: Recorder,
    pub(super) condition: Arc<Condition>,
}

impl Replica {
    pub(super) fn set(&self, fault: Fault) {
        *self.condition.fault.lock().unwrap() = fault;
    }

    pub(super) fn has_ejected_itself(&self) -> bool {
        self.signals.count(|signal| matches!(signal, Signal::Ejected { .. })) > 0
    }

    /// How often it has left the cluster.
    pub(super) fn departures(&self) -> usize {
        self.signals.count(|signal| matches!(signal, Signal::Left { .. }))
    }
}

#[derive(Clone)]
struct Mailer(Ledger, Arc<Condition>);

impl Mailer {
    async fn send(&self, event: &Placed, delivery: &Delivery) -> Result<(), HandlerError> {
        let refused = || HandlerError::new("connection refused");
        match self.1.fault() {
            _ if event.key.starts_with("bad-slow") => {
                sleep(s(10)).await;
                return Err(refused());
            }
            _ if event.key.starts_with("bad") => return Err(refused().uncounted(s(1))),
            _ if self.1.failing.lock().unwrap().contains(&delivery.handler.as_str()) => return Err(refused()),
            Fault::MostlyErrors if self.1.sends.fetch_add(1, Relaxed) % 20 < 19 => return Err(refused()),
            Fault::Errors | Fault::NoFiles | Fault::SlowToDrain => return Err(refused()),
            Fault::Unavailable => return Err(refused().uncounted(s(1))),
            Fault::Hangs => std::future::pending().await,
            Fault::MostlyHangs(one_in) if !self.1.sends.fetch_add(1, Relaxed).is_multiple_of(one_in) => {
                std::future::pending().await
            }
            Fault::PermanentErrors => return Err(HandlerError::permanent("status 422")),
            Fault::RateLimited => return Err(refused().uncounted(s(5)).retry_after(s(5))),
            Fault::Defers => return Err(refused().deferred(s(5))),
            Fault::Skips => delivery.sends_nothing(),
            Fault::Slow => sleep(s(25)).await,
            _ => {}
        }
        self.0.push(Step::Done, event, delivery);
        Ok(())
    }
}

impl TransactionalHandler<Memory> for Mailer {
    type Event = Placed;

    async fn handle(
        &self,
        event: Placed,
        _: &mut MemoryConnection,
        delivery: &Delivery,
    ) -> Result<(), HandlerError> {
        self.send(&event, delivery).await
    }
}

pub(super) struct Cluster {
    pub(super) pool: MemoryPool,
    pub(super) config: Config,
    pub(super) is_transactional: bool,
    pub(super) handlers: &'static [&'static str],
    pub(super) replicas: Vec<Replica>,
    pub(super) ledger: Ledger,
    /// The time between two events.
    pub(super) interval: Duration,
    producer: Option<Outbox<Memory>>,
    scheduled: BTreeMap<(String, u32), Instant>,
}

impl Cluster {
    pub(super) fn new() -> Self {
        Self {
            pool: MemoryPool::new(),
            config: Config::default(),
            is_transactional: false,
            handlers: &["mailer"],
            replicas: Vec::new(),
            ledger: Ledger::default(),
            interval: Duration::from_millis(400),
            producer: None,
            scheduled: BTreeMap::new(),
        }
    }

    pub(super) fn transactional() -> Self {
        Self { is_transactional: true, ..Self::new() }
    }

    /// Starts replicas, and gives them time to share the partitions and to deliver some events.
    pub(super) async fn with(mut self, replicas: usize) -> Self {
        for _ in 0..replicas {
            self.join(self.handlers).await;
        }
        self.producer =
            Some(Outbox::builder(self.pool.clone()).config(self.config.clone()).build().await.unwrap());
        self.traffic(30).await;
        self
    }

    pub(super) async fn join(&mut self, handlers: &[&str]) {
        let (condition, signals) = (Arc::<Condition>::default(), Recorder::default());
        let mailer = Mailer(self.ledger.clone(), Arc::clone(&condition));
        let handlers = handlers.iter().map(|id| {
            let mailer = mailer.clone();
            if self.is_transactional {
                return Registration::transactional::<Memory, _>(*id, mailer);
            }
            typed(id, move |event, delivery| {
                let mailer = mailer.clone();
                async move { mailer.send(&event, &delivery).await }
            })
        });
        let mut config = self.config.clone();
        config.cluster.instance_name = Some(format!("replica-{}", self.replicas.len()));
        let builder = Outbox::builder(self.pool.under(Arc::<Condition>::clone(&condition))).config(config);
        let builder = builder.circuit_breaker(CircuitBreaker::default()).observer(signals.clone());
        let outbox = builder.handlers(handlers).independent_handlers().build().await.unwrap();
        let running = outbox.start().await.unwrap();
        self.replicas.push(Replica { outbox, running, signals, condition });
    }

    pub(super) fn admin(&self) -> Admin {
        self.producer.as_ref().unwrap().admin()
    }

    pub(super) fn set_all(&self, fault: Fault) {
        self.replicas.iter().for_each(|replica| replica.set(fault));
    }

    /// Schedules events of new keys for this many seconds.
    pub(super) async fn traffic(&mut self, seconds: u64) {
        self.traffic_of(seconds, |number| format!("order-{number}")).await;
    }

    pub(super) async fn traffic_of(&mut self, seconds: u64, key: impl Fn(u32) -> String) {
        let until = Instant::now() + s(seconds);
        while Instant::now() < until {
            self.burst(1, &key).await;
            sleep(self.interval).await;
        }
    }

    /// Schedules this many events at once.
    pub(super) async fn burst(&mut self, events: u32, key: impl Fn(u32) -> String) {
        let (first, outbox) = (self.scheduled.len() as u32, self.producer.as_ref().unwrap());
        let events = Vec::from_iter((first..first + events).map(|number| placed(&key(number), number)));
        outbox.transaction(async |tx| outbox.schedule_all(tx, &events).await).await.unwrap();
        self.scheduled.extend(events.into_iter().map(|event| ((event.key, event.number), Instant::now())));
    }

    /// How long each event has waited for its first delivery, or has been waiting.
    pub(super) fn waits(&self) -> Vec<Duration> {
        let calls = self.ledger.steps(Step::Done).into_iter().rev();
        let done = BTreeMap::from_iter(calls.map(|call| ((call.event.key, call.event.number), call.at)));
        let sound = self.scheduled.iter().filter(|((key, _), _)| !key.starts_with("bad"));
        sound.map(|(event, at)| done.get(event).copied().unwrap_or_else(Instant::now) - *at).collect()
    }

    pub(super) fn longest_wait(&self) -> Duration {
        self.waits().into_iter().max().unwrap()
    }

    pub(super) fn departures(&self) -> Vec<usize> {
        self.replicas.iter().map(Replica::departures).collect()
    }
}
