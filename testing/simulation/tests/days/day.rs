//! Plays one row of `days.txt` on the memory store, in virtual time.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use keylane::{
    CircuitBreaker, Config, Delivery, HandlerError, Observer, Outbox, OutboxEvent, Registration, RetryPolicy,
    Running, Signal,
    memory::{Memory, MemoryPool},
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

pub(super) const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(super) const HOUR: Duration = s(3_600);
pub(super) const WEEKEND: Duration = s(60 * 3_600);
const WEEKEND_BEGINS: Duration = s(30);
/// Longer than `max_unavailable` and the delays of any policy here.
const HORIZON: Duration = s(7 * 24 * 3_600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    Down(Duration),
    HalfFail(Duration),
    /// The first of each so many records always fails.
    Bad(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Life {
    Undisturbed,
    Deploys,
    WeekendOff,
    /// From Friday afternoon to Monday morning.
    LongWeekendOff,
    WeekendPaused,
}

#[derive(Clone, Debug)]
pub(super) struct Day {
    pub(super) trouble: Trouble,
    pub(super) is_unavailable: bool,
    pub(super) names_destination: bool,
    pub(super) policy: RetryPolicy,
    pub(super) keys: u32,
    pub(super) life: Life,
}

#[derive(Debug, Default)]
pub(super) struct Figures {
    /// For each sound record that has failed permanently, how long after its scheduling.
    pub(super) failed: Vec<Duration>,
    /// From the recovery to the last delivery.
    pub(super) resumes: Option<Duration>,
    /// The calls that the target has failed.
    pub(super) calls: u64,
    pub(super) bad_ends: Option<Duration>,
    /// The alarms that the current process has raised and not ended.
    pub(super) alarms: BTreeSet<&'static str>,
}

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "order.placed", key = "{key}")]
struct Placed {
    key: u32,
}

#[derive(Default)]
struct Progress {
    figures: Figures,
    /// By key, the records that have yet to end: when each was scheduled, and its calls.
    open: HashMap<u32, (Duration, u64)>,
}

/// The handler, its target and the observer.
#[derive(Clone)]
struct World {
    day: Day,
    began: Instant,
    progress: Arc<Mutex<Progress>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Stop,
    Start,
    Pause,
    Resume,
    Schedule(Vec<u32>),
}

impl Day {
    pub(super) fn has_weekend(&self) -> bool {
        matches!(self.life, Life::WeekendOff | Life::LongWeekendOff | Life::WeekendPaused)
    }

    fn weekend(&self) -> Duration {
        if self.life == Life::LongWeekendOff { 64 * HOUR } else { WEEKEND }
    }

    fn recovers_at(&self) -> Option<Duration> {
        let (Trouble::Down(lasts) | Trouble::HalfFail(lasts)) = self.trouble else { return None };
        Some(if self.has_weekend() { lasts + self.weekend() } else { lasts })
    }

    fn is_bad(&self, key: u32) -> bool {
        matches!(self.trouble, Trouble::Bad(each) if key.is_multiple_of(each))
    }

    fn actions(&self) -> Vec<(Duration, Action)> {
        let last = if self.life == Life::LongWeekendOff { Some(WEEKEND_BEGINS) } else { self.recovers_at() };
        let seconds = last.map_or(60, |at| at.as_secs().min(60) as u32);
        let keys_of = |second| (0..self.keys).filter(|key| key * seconds / self.keys == second).collect();
        let mut actions =
            Vec::from_iter((0..seconds).map(|at| (s(at.into()), Action::Schedule(keys_of(at)))));
        let hours = (1..).take_while(|hour| self.keys >= 1_000 && Some(HOUR * *hour) < self.recovers_at());
        actions.extend(hours.map(|hour| (HOUR * hour, Action::Schedule(vec![self.keys + hour]))));
        let weekend = [WEEKEND_BEGINS, WEEKEND_BEGINS + self.weekend()].into_iter();
        match self.life {
            Life::Undisturbed => {}
            Life::Deploys => {
                // Out of step with the limit and the recovery.
                let times = (0..).map(|number| HOUR * (2 + 6 * number)).take_while(|at| *at < HORIZON);
                actions.extend(times.flat_map(|at| [(at, Action::Stop), (at, Action::Start)]));
            }
            Life::WeekendOff | Life::LongWeekendOff => {
                actions.extend(weekend.zip([Action::Stop, Action::Start]))
            }
            Life::WeekendPaused => actions.extend(weekend.zip([Action::Pause, Action::Resume])),
        }
        actions.sort();
        actions
    }

    /// Runs until every record has ended.
    pub(super) async fn play(&self) -> Figures {
        let world = World { day: self.clone(), began: Instant::now() + s(5), progress: Arc::default() };
        let (pool, actions) = (MemoryPool::new(), self.actions());
        let last_arrival = actions.iter().rfind(|(_, it)| matches!(it, Action::Schedule(_))).unwrap().0;
        let (mut outbox, mut running) = world.start(&pool).await;
        for (at, action) in actions {
            if at > last_arrival && world.ends_by(at).await {
                break;
            }
            sleep_until(world.began + at).await;
            match action {
                Action::Stop => _ = running.take().unwrap().shutdown().await,
                Action::Start => (outbox, running) = world.start(&pool).await,
                Action::Pause => assert!(outbox.admin().pause_handler("mailer").await.unwrap()),
                Action::Resume => assert!(outbox.admin().resume_handler("mailer").await.unwrap()),
                Action::Schedule(keys) => {
                    world.progress().open.extend(keys.iter().map(|key| (*key, (at, 0))));
                    let events = Vec::from_iter(keys.into_iter().map(|key| Placed { key }));
                    outbox.transaction(async |tx| outbox.schedule_all(tx, &events).await).await.unwrap();
                }
            }
        }
        assert!(world.ends_by(HORIZON).await, "records are left: {self:?}");
        std::mem::take(&mut world.progress().figures)
    }
}

impl World {
    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap()
    }

    async fn start(&self, pool: &MemoryPool) -> (Outbox<Memory>, Option<Running>) {
        let mut config = Config::default();
        // These timers play no part in an outage, but would take most of the test's time.
        config.cluster.early_takeover = false;
        config.monitoring.sample_interval = HOUR;
        self.progress().figures.alarms.clear();
        let handler = Registration::typed("mailer", self.clone()).retry(self.day.policy.clone());
        let builder = Outbox::builder(pool.clone()).config(config).circuit_breaker(CircuitBreaker::default());
        let outbox = builder.handler(handler).observer(self.clone()).build().await.unwrap();
        let running = outbox.start().await.unwrap();
        (outbox, Some(running))
    }

    async fn ends_by(&self, at: Duration) -> bool {
        while !self.progress().open.is_empty() && self.began.elapsed() < at {
            sleep(s(10).min(at - self.began.elapsed())).await;
        }
        self.progress().open.is_empty()
    }
}

impl keylane::Handler for World {
    type Event = Placed;

    async fn handle(&self, Placed { key }: Placed, delivery: &Delivery) -> Result<(), HandlerError> {
        if self.day.names_destination {
            delivery.sends_to("endpoint")?;
        }
        let Progress { figures, open } = &mut *self.progress();
        let recovered_for = self.day.recovers_at().and_then(|at| self.began.elapsed().checked_sub(at));
        let (_, calls) = open.get_mut(&key).unwrap();
        *calls += 1;
        let fails = match self.day.trouble {
            _ if recovered_for.is_some() => false,
            Trouble::Down(_) => true,
            Trouble::HalfFail(_) => fastrand::Rng::with_seed(u64::from(key) << 32 | *calls).fork().bool(),
            Trouble::Bad(_) => self.day.is_bad(key),
        };
        if !fails {
            figures.resumes = recovered_for;
            open.remove(&key);
            return Ok(());
        }
        figures.calls += 1;
        Err(if self.day.is_unavailable {
            HandlerError::unavailable(s(5))
        } else {
            HandlerError::new("status 500")
        })
    }
}

impl Observer for World {
    fn on(&self, signal: &Signal) {
        let Progress { figures, open } = &mut *self.progress();
        match signal {
            Signal::RecordFailed { lane, .. } => {
                let key = lane.key.parse().unwrap();
                let age = self.began.elapsed() - open.remove(&key).unwrap().0;
                match self.day.is_bad(key) {
                    true => figures.bad_ends = figures.bad_ends.max(Some(age)),
                    false => figures.failed.push(age),
                }
            }
            Signal::CircuitOpened { .. } => _ = figures.alarms.insert("circuit"),
            Signal::CircuitClosed { .. } => _ = figures.alarms.remove("circuit"),
            Signal::TargetAway { .. } => _ = figures.alarms.insert("target"),
            Signal::TargetBack { .. } => _ = figures.alarms.remove("target"),
            _ => {}
        }
    }
}
