//! Events that a transactional handler schedules start at its commit. Polls are further apart than a case may take.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use keylane::{
    Config, Delivery, HandlerError, Mode, Outbox, Registration, TransactionalHandler,
    database::Database,
    inner::conditions::{Conditions, Passage, Written},
    memory::{Memory, MemoryPool},
};
use tokio::time::{Instant, sleep};

use crate::{
    guarantees::leases::s,
    ledger::{Ledger, Placed, Step, placed},
    stage::Stage,
    target::{PostgresTarget, SqliteTarget},
};

/// Schedules the event with the next number under another key, up to the `last`.
struct Saga<DB: Database> {
    next: Arc<OnceLock<Outbox<DB>>>,
    ledger: Ledger,
    last: u32,
    takes: Duration,
}

impl<DB: Database> Saga<DB> {
    fn up_to(last: u32) -> Self {
        Self { next: Arc::default(), ledger: Ledger::default(), last, takes: s(1) }
    }
}

impl<DB: Database> Clone for Saga<DB> {
    fn clone(&self) -> Self {
        Self { next: Arc::clone(&self.next), ledger: self.ledger.clone(), ..*self }
    }
}

impl<DB: Database> TransactionalHandler<DB> for Saga<DB> {
    type Event = Placed;

    async fn handle(
        &self,
        event: Placed,
        tx: &mut DB::Connection,
        delivery: &Delivery,
    ) -> Result<(), HandlerError> {
        self.ledger.push(Step::Began, &event, delivery);
        if event.number < self.last {
            let (outbox, number) = (self.next.get().unwrap(), event.number + 1);
            let chain = event.key.split('-').next().unwrap();
            outbox.schedule(tx, &placed(&format!("{chain}-{number}"), number)).await?;
            // Too early, because nothing has committed.
            outbox.wake();
        }
        sleep(self.takes).await;
        self.ledger.push(Step::Done, &event, delivery);
        Ok(())
    }
}

pub(super) fn without_polls(mut config: Config, mode: Mode) -> Config {
    config.mode = mode;
    (config.delivery.poll_interval, config.delivery.claim_lease) = (s(3_000), s(6_000));
    // A fetch follows each view of the cluster.
    (config.cluster.rebalance_interval, config.cluster.stale_instance_timeout) = (s(100), s(200));
    config
}

/// Counts the calls that look for records.
#[derive(Debug, Default)]
struct Fetches(AtomicUsize);

impl Conditions for Fetches {
    fn meet(&self, call: &'static str) -> Passage {
        if ["fetch", "scan", "claim"].iter().any(|name| call.starts_with(name)) {
            self.0.fetch_add(1, Relaxed);
        }
        Passage::default()
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, _: Vec<Written>) {}
}

#[tokio::test(start_paused = true)]
async fn each_step_starts_at_the_commit_before_it_and_the_last_causes_no_fetch() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let (saga, fetches) = (Saga::<Memory>::up_to(4), Arc::<Fetches>::default());
        let builder = Outbox::builder(MemoryPool::new().under(Arc::<Fetches>::clone(&fetches)));
        let builder = builder.config(without_polls(Config::default(), mode));
        let outbox = builder
            .handler(Registration::transactional::<Memory, _>("saga", saga.clone()))
            .build()
            .await
            .unwrap();
        saga.next.get_or_init(|| outbox.clone());
        let running = outbox.start().await.unwrap();
        sleep(s(10)).await;
        outbox.transaction(async |tx| outbox.schedule(tx, &placed("step-1", 1)).await).await.unwrap();

        saga.ledger.until(Step::Began, None, 4).await;
        let began = saga.ledger.steps(Step::Began);
        assert!(began[3].at - began[0].at < s(3) + Duration::from_millis(50), "{mode:?}");
        sleep(Duration::from_millis(900)).await;
        let before = fetches.0.load(Relaxed);
        sleep(Duration::from_millis(200)).await;
        assert_eq!((saga.ledger.steps(Step::Done).len(), fetches.0.load(Relaxed)), (4, before), "{mode:?}");
        running.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn beside_a_backlog_a_step_waits_briefly_for_a_shared_wake_up() {
    let saga = Saga::<Memory>::up_to(3);
    let builder =
        Outbox::builder(MemoryPool::new()).config(without_polls(Config::default(), Mode::Partitioned));
    let handler = Registration::transactional::<Memory, _>("saga", saga.clone());
    let outbox = builder.handler(handler).build().await.unwrap();
    saga.next.get_or_init(|| outbox.clone());
    let running = outbox.start().await.unwrap();
    let backlog = vec![placed("busy", saga.last); 200];
    outbox.transaction(async |tx| outbox.schedule_all(tx, &backlog).await).await.unwrap();
    sleep(Duration::from_millis(10_500)).await;
    outbox.transaction(async |tx| outbox.schedule(tx, &placed("step-1", 1)).await).await.unwrap();

    saga.ledger.until(Step::Began, Some("step-3"), 1).await;
    let began =
        |key| saga.ledger.steps(Step::Began).into_iter().find(|call| call.event.key == key).unwrap().at;
    let took = (began("step-3") - began("step-1")).as_millis();
    assert!((2_090..2_200).contains(&took), "two calls and two delays: {took} ms");
    running.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn postgres_the_outbox_that_scheduled_notifies_its_workers_in_other_processes() {
    let (first, mut second) =
        (Stage::<PostgresTarget>::open().await.unwrap(), Stage::<PostgresTarget>::open().await.unwrap());
    second.config = without_polls(second.config, Mode::Partitioned);
    let (saga, ledger) = (Saga::<sqlx::Postgres>::up_to(2), Ledger::default());
    let (_, next_worker) = second.run([ledger.keeper("books")]).await;
    let producer = second.outbox([]).await;
    saga.next.get_or_init(|| producer);
    let (outbox, running) = first.run([Registration::transactional::<sqlx::Postgres, _>("saga", saga)]).await;
    first.schedule(&outbox, &[placed("step-1", 1)]).await;
    ledger.until_done(1).await;
    tokio::join!(running.shutdown(), next_worker.shutdown());
    tokio::join!(first.erase(), second.erase());
}

const REQUESTS: u32 = 40;

/// Runs endless chains of calls of 200 ms on SQLite, beside requests that wait this long for its one writer. Returns
/// the calls, and the number of requests that have failed.
async fn requests_beside(chains: usize, busy_timeout: Duration) -> (Ledger, usize) {
    let mut stage = Stage::<SqliteTarget>::open().await.unwrap();
    stage.config = without_polls(stage.config, Mode::Partitioned);
    stage.config.delivery.transactional_concurrency = 4;
    let saga = Saga::<sqlx::Sqlite> { takes: Duration::from_millis(200), ..Saga::up_to(u32::MAX) };
    let handler = Registration::transactional::<sqlx::Sqlite, _>("saga", saga.clone());
    let (outbox, running) = stage.run([handler]).await;
    saga.next.get_or_init(|| outbox.clone());
    stage.execute("CREATE TABLE requests (number INTEGER)").await;
    let firsts = Vec::from_iter((0..chains).map(|chain| placed(&format!("chain{chain}-1"), 1)));
    stage.schedule(&outbox, &firsts).await;

    let options = stage.pool.connect_options().as_ref().clone().busy_timeout(busy_timeout);
    let pool = sqlx::sqlite::SqlitePoolOptions::new().max_connections(REQUESTS).connect_lazy_with(options);
    let request = async |number: u32| {
        sleep(Duration::from_millis(100) * number).await;
        sqlx::query("INSERT INTO requests VALUES (1)").execute(&pool).await
    };
    let ended = futures::future::join_all((0..REQUESTS).map(request)).await;
    running.shutdown().await;
    pool.close().await;
    stage.erase().await;
    (saga.ledger, ended.iter().filter(|ended| ended.is_err()).count())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sqlite_a_chain_leaves_a_pause_for_other_writers() {
    let (calls, failed) = requests_beside(1, s(5)).await;
    let (began, done) = (calls.steps(Step::Began), calls.steps(Step::Done));
    let mut pauses = Vec::from_iter(done.iter().zip(&began[1..]).map(|(done, next)| next.at - done.at));
    pauses.sort_unstable();
    assert_eq!(failed, 0);
    // On a busy machine, the fetch of the saga's early wake-up can come late enough to find the next step.
    assert!(pauses[pauses.len() / 2] >= Duration::from_millis(50), "{pauses:?}");
}

/// While one chain pauses, another takes the lock, so a few requests would wait for more than 5 s.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sqlite_requests_outlast_several_chains_with_a_longer_busy_timeout() {
    let (calls, failed) = requests_beside(3, s(30)).await;
    assert_eq!(failed, 0);
    assert!(calls.steps(Step::Done).len() >= 3, "the chains have run meanwhile");
}
