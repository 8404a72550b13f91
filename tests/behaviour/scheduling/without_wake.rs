//! A producer commits its own transaction. Polls are further apart than a case may take.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use keylane::{
    Config, Mode, Outbox, Running, ScheduleOptions,
    inner::conditions::{Conditions, Passage, Written},
    memory::{Memory, MemoryPool},
};
use tokio::time::{Instant, sleep};

use super::follow_ups::without_polls;
use crate::{
    guarantees::leases::s,
    ledger::{Ledger, Step, placed},
    stage::Stage,
    target::PostgresTarget,
};

const MILLISECOND: Duration = Duration::from_millis(1);

/// Counts the fetches of new records.
#[derive(Debug, Default)]
struct Fetches(AtomicUsize);

impl Conditions for Fetches {
    fn meet(&self, call: &'static str) -> Passage {
        self.0.fetch_add(usize::from(call.contains("scan") || call.contains("fetch")), Relaxed);
        Passage::default()
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, _: Vec<Written>) {}
}

struct Service {
    pool: MemoryPool,
    outbox: Outbox<Memory>,
    ledger: Ledger,
    fetches: Arc<Fetches>,
    _running: Running,
}

impl Service {
    async fn start(mode: Mode) -> Self {
        let (ledger, fetches) = (Ledger::default(), Arc::new(Fetches::default()));
        let pool = MemoryPool::new().under(Arc::<Fetches>::clone(&fetches));
        let builder = Outbox::builder(pool.clone()).config(without_polls(Config::default(), mode));
        let outbox = builder.handler(ledger.keeper("books")).build().await.unwrap();
        let _running = outbox.start().await.unwrap();
        sleep(s(20)).await;
        Self { pool, outbox, ledger, fetches, _running }
    }

    /// The fetches from now until a second after the work.
    async fn fetches_of(&self, work: impl Future) -> usize {
        self.fetches.0.store(0, Relaxed);
        work.await;
        sleep(s(1)).await;
        self.fetches.0.load(Relaxed)
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_waits_at_most_as_long_again_as_it_stayed_open() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        for open in [0, 5, 70, 600, 1_900].map(Duration::from_millis) {
            let Service { pool, outbox, ledger, _running, .. } = Service::start(mode).await;
            let mut tx = pool.begin().await.unwrap();
            outbox.schedule(&mut tx, &placed("a", 1)).await.unwrap();
            // Another task's wake-up comes too early for this transaction.
            let other = outbox.clone();
            tokio::spawn(async move { other.wake() }).await.unwrap();
            sleep(open).await;
            tx.commit().await.unwrap();
            let committed = Instant::now();
            ledger.until_done(1).await;
            let waited = ledger.steps(Step::Done)[0].at - committed;
            assert!(waited <= open + 10 * MILLISECOND, "{mode:?}: {waited:?} after {open:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn producers_that_wake_and_delayed_events_cause_no_further_fetch() {
    let service = Service::start(Mode::Partitioned).await;
    let Service { pool, outbox, .. } = &service;
    let commit = async |options: ScheduleOptions| {
        let mut tx = pool.begin().await.unwrap();
        outbox.schedule_with(&mut tx, &placed("a", 1), options).await.unwrap();
        tx.commit().await.unwrap();
    };
    let with_wake = async || {
        commit(ScheduleOptions::new()).await;
        outbox.wake();
    };
    service.fetches_of(with_wake()).await;
    let usual = service.fetches_of(with_wake()).await;
    let slow = outbox.transact(async |tx| {
        outbox.schedule(tx, &placed("a", 1)).await?;
        sleep(100 * MILLISECOND).await;
        Ok(())
    });
    assert_eq!(service.fetches_of(async { slow.await.unwrap() }).await, usual);
    assert_eq!(service.fetches_of(commit(ScheduleOptions::new().after(s(3_600)))).await, 0);
    assert!(service.fetches_of(commit(ScheduleOptions::new())).await >= usual + 5);
}

#[tokio::test(start_paused = true)]
async fn the_wake_ups_of_many_producers_are_shared_and_end() {
    let (ledger, fetches) = (Ledger::default(), Arc::new(Fetches::default()));
    let pool = MemoryPool::new().under(Arc::<Fetches>::clone(&fetches));
    let outbox = Outbox::builder(pool.clone()).handler(ledger.keeper("books")).build().await.unwrap();
    let _running = outbox.start().await.unwrap();
    let service = Service { pool, outbox, ledger, fetches, _running };
    sleep(s(20)).await;
    let rolled_back = async {
        for number in 0..1_000 {
            let mut tx = service.pool.begin().await.unwrap();
            service.outbox.schedule(&mut tx, &placed("a", number)).await.unwrap();
        }
    };
    assert!((5..40).contains(&service.fetches_of(rolled_back).await));
    sleep(s(2)).await;
    assert!(service.fetches_of(async {}).await <= 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn postgres_a_process_without_a_worker_wakes_the_others() {
    let mut stage = Stage::<PostgresTarget>::open().await.unwrap();
    stage.config = without_polls(stage.config, Mode::Partitioned);
    let ledger = Ledger::default();
    let (_, running) = stage.run([ledger.keeper("books")]).await;
    let producer = stage.outbox([]).await;
    for number in 1..=3 {
        let mut tx = stage.pool.begin().await.unwrap();
        producer.schedule(&mut tx, &placed("a", number)).await.unwrap();
        tx.commit().await.unwrap();
        ledger.until_done(number as usize).await;
    }
    running.shutdown().await;
    stage.erase().await;
}
