//! Three replicas, the ways to deploy them, and their traffic.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use fastrand::Rng;
use keylane::{
    Outbox, RawEvent, Running, ScheduleOptions,
    admin::Filter,
    inner::conditions::{Conditions, Passage, Written},
    memory::{Memory, MemoryPool},
};
use tokio::{
    sync::oneshot,
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::{
    s,
    shop::{Build, Choice, Shop, TYPES},
};

const REPLICAS: usize = 3;

/// Delays each call and its response, so that fetches and writes overlap.
#[derive(Debug)]
struct Latency(Mutex<Rng>);

impl Conditions for Latency {
    fn meet(&self, _: &'static str) -> Passage {
        let mut dice = self.0.lock().unwrap();
        let mut delay =
            || Duration::from_millis(if dice.u8(..20) == 0 { dice.u64(..150) } else { dice.u64(..10) });
        Passage { before: delay(), after: delay(), ..Passage::default() }
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, _: Vec<Written>) {}
}

pub(super) struct Fleet {
    pub(super) shop: Shop,
    pool: MemoryPool,
    dice: Rng,
    /// The oldest first, each with its number in the history.
    workers: VecDeque<(usize, Running)>,
    /// It has no handlers, and so schedules for those that are published.
    producer: Outbox<Memory>,
    traffic: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    has_crashed: bool,
}

impl Fleet {
    pub(super) async fn start(build: Build, dice: Rng) -> Self {
        let (pool, shop) = (MemoryPool::new(), Shop::default());
        let producer = Outbox::builder(pool.clone()).build().await.unwrap();
        let mut fleet =
            Self { shop, pool, dice, workers: VecDeque::new(), producer, traffic: None, has_crashed: false };
        for _ in 0..REPLICAS {
            fleet.add(build).await;
        }
        let (end, ended) = oneshot::channel();
        let traffic = produce(fleet.producer.clone(), fleet.shop.clone(), fleet.dice.fork(), ended);
        fleet.traffic = Some((end, tokio::spawn(traffic)));
        fleet
    }

    async fn add(&mut self, build: Build) {
        let pool = self.pool.under(Arc::new(Latency(Mutex::new(self.dice.fork()))));
        let outbox = Outbox::builder(pool).handlers(build.handlers(&self.shop)).build().await.unwrap();
        let running = outbox.start().await.unwrap();
        self.workers.push_back((self.shop.history().started(build), running));
    }

    async fn stop(&mut self, place: usize) {
        let ((number, running), since) = (self.workers.remove(place).unwrap(), Instant::now());
        if self.dice.u8(..12) == 0 {
            self.has_crashed = true;
            drop(running);
        } else {
            running.shutdown().await;
        }
        self.shop.history().stopped(number, since);
    }

    async fn pause(&mut self, longest: u64) {
        sleep(Duration::from_millis(self.dice.u64(..longest * 1_000))).await;
    }

    pub(super) async fn roll_out(&mut self, build: Build) {
        for _ in 0..REPLICAS {
            self.pause(20).await;
            self.add(build).await;
            self.pause(3).await;
            self.stop(0).await;
        }
    }

    /// Runs one more replica for a while, restarts it once, and removes it.
    pub(super) async fn canary(&mut self, build: Build) {
        for _ in 0..2 {
            self.pause(25).await;
            self.add(build).await;
            // Its peers read the reports only as they poll.
            sleep(s(5)).await;
            self.pause(90).await;
            self.stop(REPLICAS).await;
        }
    }

    pub(super) async fn stop_all_and_start(&mut self, build: Build) {
        for _ in 0..REPLICAS {
            self.stop(0).await;
        }
        self.pause(60).await;
        for _ in 0..REPLICAS {
            self.add(build).await;
        }
    }

    /// A minute, and the stale timeout of a replica that has crashed since the last call. A worker may notice a second absence
    /// only when the first has freed a key.
    pub(super) fn time_to_recover(&mut self, build: Build) -> Duration {
        let missing = TYPES.iter().filter(|name| build.choice(name) == Choice::Missing).count() as u64;
        s(60 + 30 * (missing.saturating_sub(1) + u64::from(std::mem::take(&mut self.has_crashed))))
    }

    /// Ends the traffic, and waits until nothing is left.
    pub(super) async fn drain(&mut self) -> Result<(), String> {
        let (end, traffic) = self.traffic.take().unwrap();
        drop(end);
        traffic.await.unwrap();
        let admin = self.producer.admin();
        assert_eq!(admin.retry_all(&Filter::all(), 0).await.unwrap().next, None);
        // The records of a dropped type are delayed for up to ten minutes.
        for _ in 0..70 {
            sleep(s(10)).await;
            let counts = admin.counts().await.unwrap();
            if counts.records.is_empty() && counts.stopped_lanes.is_empty() {
                return Ok(());
            }
        }
        let stopped = admin.stopped_lanes(&Filter::all(), 0, 3).await.unwrap();
        Err(format!("left behind: {:?}, such as {stopped:?}", admin.counts().await.unwrap()))
    }
}

/// Each order gets about ten events within a minute, so that some arrive while its key is blocked.
async fn produce(outbox: Outbox<Memory>, shop: Shop, mut dice: Rng, mut ended: oneshot::Receiver<()>) {
    for number in 0.. {
        let (record_type, order) = (TYPES[dice.usize(..TYPES.len())], number as u64 / 10 + dice.u64(..20));
        let event = RawEvent::new(record_type, format!("order-{order}"), number.to_string().into_bytes());
        shop.history().scheduled(number, record_type, order);
        let options = ScheduleOptions::default();
        if outbox.transaction(async |tx| outbox.schedule_raw(tx, event, options).await).await.is_err() {
            shop.history().refused(number);
        }
        tokio::select! {
            () = sleep(Duration::from_millis(dice.u64(..600))) => {}
            _ = &mut ended => return,
        }
    }
}
