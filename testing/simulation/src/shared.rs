//! The state shared by all processes of a world, which belongs to none of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use keylane::memory::MemoryPool;
use keylane_checker::What;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    features::{Features, first_id},
    incidents::Incident,
    lines::Lines,
    node::lock,
    outage::{Outage, destination_of},
    plan::{Plan, Server},
    recorder::{Keep, Recorder},
    time::Time,
    timing::{self, RatedCalls, Ticks},
    weather::Weather,
};

/// The most events that writers schedule, so that all can be delivered in time.
const MOST_EVENTS: u64 = 250;

/// The state shared by all processes of a world.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) seed: u64,
    pub(crate) time: Arc<Time>,
    pub(crate) recorder: Recorder,
    pub(crate) pool: MemoryPool,
    pub(crate) server: Option<Server>,
    pub(crate) weather: Mutex<Weather>,
    /// The instances that were evicted before their stale timeout in this turn.
    pub(crate) evicted_early: Mutex<Vec<String>>,
    pub(crate) ticks: Mutex<Ticks>,
    pub(crate) rated_calls: Mutex<RatedCalls>,
    pub(crate) lines: Mutex<Lines>,
    pub(crate) latency: Duration,
    pub(crate) call_timeout: Duration,
    pub(crate) turn: Duration,
    numbers: AtomicU64,
    events: AtomicU64,
    /// A clone per open transaction of a producer.
    open: Arc<()>,
    settling: AtomicBool,
    /// Whether the cluster is at rest, with only a few events.
    resting: AtomicBool,
    done: AtomicBool,
    /// The number of calls per record.
    calls: Mutex<BTreeMap<(Uuid, String), u32>>,
    /// Records that a person has repaired.
    repaired: Mutex<BTreeSet<(Uuid, String)>>,
    /// The events that stand for the records of replays and ticks in the history, by the id and the event of each.
    stand_ins: Mutex<BTreeMap<(i64, Uuid), Uuid>>,
    features: Features,
    rolled_out: AtomicBool,
}

impl Shared {
    pub(crate) fn new(plan: &Plan, keep: Keep) -> Self {
        let time = Arc::new(Time::new(plan.server.as_ref().map(|server| server.epoch)));
        let pool = MemoryPool::started_at(time.of_database(), timing::origin());
        pool.use_up_between(plan.ids_between);
        Self {
            seed: plan.seed,
            recorder: Recorder::new(Arc::clone(&time), plan.server.is_none().then(|| plan.expect()), keep),
            time,
            pool,
            server: plan.server.clone(),
            weather: Mutex::default(),
            evicted_early: Mutex::default(),
            ticks: Mutex::new(Ticks::new(plan)),
            rated_calls: Mutex::new(RatedCalls::new(plan)),
            lines: Mutex::new(Lines::new(plan)),
            latency: plan.latency,
            call_timeout: plan.config.database.call_timeout,
            turn: plan.turn,
            numbers: AtomicU64::new(1),
            events: AtomicU64::new(0),
            open: Arc::new(()),
            settling: AtomicBool::new(false),
            resting: AtomicBool::new(false),
            done: AtomicBool::new(false),
            calls: Mutex::default(),
            repaired: Mutex::default(),
            stand_ins: Mutex::default(),
            features: plan.features.clone(),
            rolled_out: AtomicBool::new(false),
        }
    }

    /// A number that is unique in this history.
    pub(crate) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Relaxed)
    }

    /// A transaction of a producer counts as open until the result is dropped.
    pub(crate) fn opens(&self) -> Arc<()> {
        Arc::clone(&self.open)
    }

    /// Whether no more commits will come.
    pub(crate) fn is_quiet(&self) -> bool {
        self.is_settling()
            && !self.is_resting()
            && Arc::strong_count(&self.open) == 1
            && lock(&self.ticks).are_over()
    }

    pub(crate) fn scheduled(&self) {
        self.events.fetch_add(1, Relaxed);
    }

    /// Whether producers have nothing to do now. Slow calls get events of their own.
    pub(crate) fn has_enough(&self) -> bool {
        self.is_settling()
            || self.events.load(Relaxed)
                >= MOST_EVENTS * if self.is_slow() || self.has_joins() { 2 } else { 1 }
    }

    /// The seed of an actor, which does not depend on other actors.
    pub(crate) fn seed_of(&self, actor: &str) -> u64 {
        xxh3_64_with_seed(actor.as_bytes(), self.seed)
    }

    /// Counts a call of a record. Returns the number of the call, and whether a person has repaired the
    /// record.
    pub(crate) fn called(&self, event: Uuid, handler: &str) -> (u32, bool) {
        let record = (event, handler.to_owned());
        let repaired = self.is_settling() || lock(&self.repaired).contains(&record);
        let mut calls = lock(&self.calls);
        let count = calls.entry(record).or_default();
        *count += 1;
        (*count, repaired)
    }

    pub(crate) fn repaired(&self, event: Uuid, handler: &str) {
        lock(&self.repaired).insert((event, handler.to_owned()));
    }

    /// The event and the handler by which the history knows a record. A record of a replay or a tick is an event of its own there.
    pub(crate) fn identify<'a>(&self, id: i64, event: Uuid, handler: &'a str) -> (Uuid, &'a str) {
        (lock(&self.stand_ins).get(&(id, event)).copied().unwrap_or(event), first_id(handler))
    }

    /// Takes note of a record of a replay or a tick. Returns its event in the history.
    pub(crate) fn stand_in(&self, id: i64, event: Uuid) -> Uuid {
        let own = Uuid::from_u128(self.number().into());
        lock(&self.stand_ins).insert((id, event), own);
        own
    }

    /// The number of the outage that a call of this handler for this key meets now, and the percentage that is served.
    pub(crate) fn outage_of(&self, handler: &str, key: &str) -> Option<(usize, u64)> {
        let now = Duration::from_nanos(self.time.now());
        let is_met = |of: &Outage| {
            of.handler == handler
                && of.during.contains(&now)
                && of.destination.is_none_or(|to| to == destination_of(key))
        };
        let number = self.features.outages.iter().position(is_met).filter(|_| !self.is_settling())?;
        Some((number, self.features.outages[number].serves))
    }

    pub(crate) fn has_joins(&self) -> bool {
        self.features.joins
    }

    pub(crate) fn incident(&self) -> Option<Incident> {
        self.features.incident
    }

    pub(crate) fn names_destinations(&self) -> bool {
        self.features.names_destinations
    }

    pub(crate) fn has_stall(&self) -> bool {
        self.features.stalls
    }

    /// Whether single calls are slow now.
    pub(crate) fn is_slow(&self) -> bool {
        let now = Duration::from_nanos(self.time.now());
        !self.is_settling() && self.features.slow.iter().any(|time| time.contains(&now))
    }

    /// No process of the first build is left.
    pub(crate) fn roll_out(&self) {
        if !self.rolled_out.swap(true, Relaxed) {
            self.recorder.note("world", What::RolledOut);
        }
    }

    pub(crate) fn is_rolled_out(&self) -> bool {
        self.rolled_out.load(Relaxed)
    }

    /// Whether the faults are over.
    pub(crate) fn is_settling(&self) -> bool {
        self.settling.load(Relaxed)
    }

    /// Ends the time of the faults.
    pub(crate) fn settle(&self) {
        self.settling.store(true, Relaxed);
    }

    /// Begins the time of rest, in which few events come. Until these are delivered, the run is not done.
    pub(crate) fn rests(&self) {
        self.resting.store(true, Relaxed);
    }

    pub(crate) fn rested(&self) {
        self.done.store(false, Relaxed);
        self.resting.store(false, Relaxed);
    }

    pub(crate) fn is_resting(&self) -> bool {
        self.resting.load(Relaxed)
    }

    /// Whether the operator has found nothing left.
    pub(crate) fn is_done(&self) -> bool {
        self.done.load(Relaxed)
    }

    pub(crate) fn all_done(&self) {
        self.done.store(true, Relaxed);
    }
}
