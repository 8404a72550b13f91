//! Replicas whose intervals and timeouts differ, as during a deploy that tunes them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use fastrand::Rng;
use keylane::{
    Config, Mode, Outbox, Registration, Running, Signal,
    admin::{InstanceId, InstanceState},
    inner::{
        NewInstance,
        conditions::{Conditions, Passage, Written},
    },
    memory::Fault,
    partition::Partition,
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    ledger::{Ledger, Step, dealt, placed, run_of, typed},
    stage::{Stage, until_empty},
    target::MemoryTarget,
    user::User,
};

const SECOND: Duration = Duration::from_secs(1);
const KEYS: u32 = 12;

/// The tightest settings with this heartbeat.
fn beating_every(seconds: u32) -> Config {
    let mut config = Config::default();
    config.cluster.heartbeat_interval = SECOND * seconds;
    config.cluster.rebalance_interval = SECOND * seconds;
    config.cluster.stale_instance_timeout = SECOND * seconds * 3;
    config.database.call_timeout = SECOND * 2;
    config
}

fn with_calls_of(seconds: u32, mut config: Config) -> Config {
    config.delivery.handler_timeout = SECOND * (seconds + 1);
    config.cluster.handover_timeout = config.delivery.handler_timeout + config.database.call_timeout;
    config.cluster.graceful_shutdown_timeout = config.cluster.handover_timeout;
    config
}

fn mailer(ledger: &Ledger, call: Duration) -> Registration {
    let ledger = ledger.clone();
    typed("mail", move |event, delivery| {
        let ledger = ledger.clone();
        async move {
            ledger.push(Step::Began, &event, &delivery);
            sleep(call).await;
            ledger.push(Step::Done, &event, &delivery);
            Ok(())
        }
    })
}

async fn process<T: User>(stage: &Stage<T>, config: &Config, handler: Registration) -> Outbox<T::Db> {
    let mut config = config.clone().table_prefix(stage.tables.prefix());
    config.schema.clone_from(&stage.config.schema);
    stage.builder().await.config(config).handlers([handler]).build().await.unwrap()
}

async fn start<T: User>(stage: &Stage<T>, config: &Config, handler: Registration) -> Running {
    process(stage, config, handler).await.start().await.unwrap()
}

fn evictions<T: User>(stage: &Stage<T>) -> usize {
    stage.signals.count(|signal| matches!(signal, Signal::PeerEvicted { .. } | Signal::Evicted { .. }))
}

/// Deploys the second build and rolls it back, under traffic. Each build comes with the duration of its calls.
async fn deploy_and_roll_back<T: User>(stage: &Stage<T>, builds: [(Config, Duration); 2], overlap: Duration) {
    let (ledger, mut rounds) = (Ledger::default(), 0);
    let pause = builds[0].1.max(builds[1].1);
    let producer = process(stage, &builds[0].0, mailer(&ledger, pause)).await;
    let mut running = Vec::new();
    for ((config, call), lasts) in [(&builds[0], pause), (&builds[1], overlap), (&builds[0], overlap)] {
        running.push(start(stage, config, mailer(&ledger, *call)).await);
        let began = Instant::now();
        while began.elapsed() < lasts {
            rounds += 1;
            let events = Vec::from_iter((0..KEYS).map(|key| placed(&format!("key-{key}"), rounds)));
            stage.schedule(&producer, &events).await;
            sleep(pause).await;
        }
        assert_eq!(evictions(stage), 0, "{:?}", builds.each_ref().map(|(config, _)| &config.cluster));
        if running.len() > 1 {
            assert!(running.remove(0).shutdown().await.graceful);
        }
    }
    for round in 1..=rounds {
        ledger.until_done((round * KEYS) as usize).await;
    }
    until_empty(&producer).await;
    assert_eq!((evictions(stage), ledger.assert_in_order()), (0, (rounds * KEYS) as usize));
    running.remove(0).shutdown().await;
}

pub(crate) async fn a_deploy_that_changes_the_heartbeat_evicts_nobody<T: User>(stage: &mut Stage<T>) {
    // The stage's own stale timeout is the shortest that a busy machine allows.
    let mut quiet = stage.config.clone();
    quiet.cluster.heartbeat_interval = SECOND * 60;
    quiet.cluster.stale_instance_timeout = SECOND * 180;
    let overlap = stage.config.cluster.stale_instance_timeout + SECOND * 2;
    deploy_and_roll_back(stage, [(stage.config.clone(), SECOND), (quiet, SECOND)], overlap).await;
}

#[tokio::test(start_paused = true)]
async fn deploys_between_any_legal_settings_evict_nobody() {
    for seed in 0..8 {
        let mut dice = Rng::with_seed(seed);
        let builds = [(); 2].map(|()| {
            let mut seconds = || [2, 5, 15, 40][dice.usize(..4)];
            let call = seconds();
            let mut config = with_calls_of(call, beating_every(seconds()));
            config.delivery.poll_interval = SECOND * seconds();
            config.cluster.rebalance_interval = config.cluster.heartbeat_interval * dice.u32(1..=3) / 2;
            config.cluster.early_takeover = dice.bool();
            (config, SECOND * call)
        });
        deploy_and_roll_back(&Stage::<MemoryTarget>::open().await.unwrap(), builds, SECOND * 90).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_settings_in_the_manual_can_be_deployed_and_rolled_back() {
    let (_, section) = include_str!("../../docs/configuration.md").split_once("### Tuning").unwrap();
    let blocks = section.split("```toml").skip(1).map(|block| block.split_once("```").unwrap().0);
    let sets = Vec::from_iter(blocks.map(|text| toml::from_str::<Config>(text).unwrap()));
    assert_eq!(sets.len(), 2);
    for config in sets {
        let builds = [Config::default(), config].map(|config| (config, SECOND * 5));
        deploy_and_roll_back(&Stage::<MemoryTarget>::open().await.unwrap(), builds, SECOND * 150).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_handover_waits_for_a_replica_that_notices_it_late() {
    let (stage, ledger) = (Stage::<MemoryTarget>::open().await.unwrap(), Ledger::default());
    let mut config = beating_every(120);
    config.delivery.poll_interval = SECOND * 600;
    config.cluster.early_takeover = false;
    let _first = start(&stage, &config, ledger.keeper("mail")).await;
    sleep(SECOND * 130).await;
    let _second = start(&stage, &config, ledger.keeper("mail")).await;
    sleep(SECOND * 150).await;
    assert_eq!(evictions(&stage), 0);
}

#[tokio::test(start_paused = true)]
async fn reports_that_cannot_be_written_or_read_for_a_while_evict_nobody() {
    for call in ["report", "reports"] {
        let (stage, ledger) = (Stage::<MemoryTarget>::open().await.unwrap(), Ledger::default());
        stage.pool.fail_next(call, 1_000, Fault::NotApplied);
        let _quick = start(&stage, &beating_every(1), ledger.keeper("mail")).await;
        let _quiet = start(&stage, &beating_every(60), ledger.keeper("mail")).await;
        sleep(SECOND * 30).await;
        assert_eq!(evictions(&stage), 0, "{call}");
    }
}

#[derive(Debug, Default)]
struct CountsReads(AtomicUsize);

impl Conditions for CountsReads {
    fn meet(&self, call: &'static str) -> Passage {
        self.0.fetch_add(usize::from(matches!(call, "view" | "reports" | "evict")), Relaxed);
        Passage::default()
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, _: Vec<Written>) {}
}

#[tokio::test(start_paused = true)]
async fn a_steady_mixed_cluster_reads_nothing_more_and_takes_over_early() {
    let (mut stage, ledger) = (Stage::<MemoryTarget>::open().await.unwrap(), Ledger::default());
    let quiet = start(&stage, &beating_every(60), ledger.keeper("mail")).await;
    let reads = Arc::new(CountsReads::default());
    stage.pool = stage.pool.under(reads.clone());
    let _usual = start(&stage, &Config::default(), ledger.keeper("mail")).await;
    sleep(SECOND * 60).await;
    reads.0.store(0, Relaxed);
    sleep(SECOND * 160).await;
    assert_eq!(reads.0.load(Relaxed), 0);
    drop(quiet);
    sleep(SECOND * 4).await;
    assert_eq!(evictions(&stage), 1);
}

/// A member that owns all partitions and does nothing.
async fn owner_reporting(stage: &Stage<MemoryTarget>, report: Option<&str>) -> InstanceId {
    let (store, id) = (stage.store(), InstanceId::generate());
    let owner = NewInstance { id, name: String::new(), version: String::new(), fence_rows: 1 };
    store.join(&owner).await.unwrap();
    store.claim(id, &Vec::from_iter(Partition::all().map(|it| (it, Default::default())))).await.unwrap();
    if let Some(report) = report {
        store.write_report(&owner, Mode::Partitioned, report.to_owned()).await.unwrap();
    }
    id
}

#[tokio::test(start_paused = true)]
async fn a_dead_or_stuck_replica_is_evicted_after_the_longer_timeout() {
    for (report, if_dead, if_stuck) in [
        (None, 30, 60),
        (Some("{broken"), 30, 60),
        (Some(r#"{"stale_after_ms":3000,"handover_within_ms":5000}"#), 30, 60),
        (Some(r#"{"stale_after_ms":90000,"handover_within_ms":120000}"#), 90, 120),
    ] {
        for (beats, expected) in [(false, if_dead), (true, if_stuck)] {
            let stage = Stage::<MemoryTarget>::open().await.unwrap();
            let (owner, began) = (owner_reporting(&stage, report).await, Instant::now());
            let _running = start(&stage, &Config::default(), Ledger::default().keeper("mail")).await;
            while evictions(&stage) == 0 && began.elapsed() < SECOND * 200 {
                if beats {
                    stage.store().beat(owner).await.unwrap();
                }
                sleep(SECOND).await;
            }
            let took = began.elapsed().as_secs();
            assert!((expected..expected + 4).contains(&took), "{report:?}, beats: {beats}: {took} s");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_erasure_after_an_outage_waits_for_the_owners_next_heartbeat() {
    let stage = Stage::<MemoryTarget>::open().await.unwrap();
    owner_reporting(&stage, Some(r#"{"stale_after_ms":600000}"#)).await;
    sleep(SECOND * 900).await;
    let admin = stage.outbox([]).await.admin();
    assert!(timeout(SECOND * 290, admin.erase_key("a", false)).await.is_err());
    admin.erase_key("a", false).await.unwrap();
    assert_eq!(admin.instances(1).await.unwrap()[0].state, InstanceState::Dead);
}

#[tokio::test(start_paused = true)]
async fn an_erasure_waits_for_a_call_that_the_owners_settings_allow() {
    let (stage, ledger) = (Stage::<MemoryTarget>::open().await.unwrap(), Ledger::default());
    let outbox = process(&stage, &with_calls_of(200, Config::default()), mailer(&ledger, SECOND * 200)).await;
    let _running = outbox.start().await.unwrap();
    stage.schedule(&outbox, &dealt(1, 2)).await;
    ledger.until(Step::Began, None, 1).await;
    stage.outbox([]).await.admin().erase_key("key-1", false).await.unwrap();
    assert_eq!((ledger.done_of("key-1"), evictions(&stage)), (vec![1], 0));
}

#[tokio::test(start_paused = true)]
async fn a_claiming_worker_with_a_long_heartbeat_stays_live_and_confirms_a_discard() {
    for (heartbeat, failed_reports) in [(60, 0), (600, 0), (60, 1)] {
        let (stage, ledger) = (Stage::<MemoryTarget>::open().await.unwrap(), Ledger::default());
        stage.pool.fail_next("report", failed_reports, Fault::NotApplied);
        let mut config = Config::default().mode(Mode::Claimed);
        config.cluster.heartbeat_interval = SECOND * heartbeat;
        let outbox = process(&stage, &config, mailer(&ledger, SECOND / 2).concurrency(1)).await;
        let (admin, _running) = (outbox.admin(), outbox.start().await.unwrap());
        for _ in 0..70 {
            sleep(SECOND * 5).await;
            assert!(admin.overview().await.unwrap().workers.iter().any(|worker| worker.live), "{heartbeat}");
        }
        stage.schedule(&outbox, &run_of("a", 100)).await;
        sleep(SECOND).await;
        admin.pause_handler("mail").await.unwrap();
        assert!(admin.discard_backlog("mail", drop).await.unwrap() > 50);
        let calls = ledger.steps(Step::Began).len();
        admin.resume_handler("mail").await.unwrap();
        sleep(SECOND * 60).await;
        assert_eq!(ledger.steps(Step::Began).len(), calls);
    }
}
