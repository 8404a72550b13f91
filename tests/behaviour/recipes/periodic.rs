//! A tick per period, scheduled by every replica.

include!("printed/periodic.txt");

use std::sync::LazyLock;

use keylane::{CircuitBreaker, HandlerCall, HandlerError, RetryPolicy, Running, Signal, handlers};
use tokio::task::JoinHandle;

use super::printed;
use crate::{recorder::Log, stage::Stage, target::PostgresTarget};

/// The calls of one test. The first tick that is called fails permanently, and the next `failing` fail every time.
struct Reports {
    failing: usize,
    calls: Log<u64>,
    written: Log<u64>,
}

const PLAIN: usize = 0;
const BREAKER: usize = 1;
const OPEN_CIRCUIT: usize = 2;
static OF_TEST: LazyLock<[Reports; 3]> = LazyLock::new(|| {
    [1, 1, 2].map(|failing| Reports { failing, calls: Log::default(), written: Log::default() })
});

tokio::task_local!(static REPORTS: &'static Reports);

async fn in_test<const TEST: usize>(call: HandlerCall<'_, Postgres>) -> Result<(), HandlerError> {
    REPORTS.scope(&OF_TEST[TEST], call.run()).await
}

async fn write_report(unix_time: u64) -> anyhow::Result<()> {
    let reports = REPORTS.get();
    reports.calls.push(unix_time);
    let mut earlier = reports.calls.all();
    earlier.truncate(earlier.iter().position(|call| *call == unix_time).unwrap());
    earlier.sort_unstable();
    earlier.dedup();
    if earlier.is_empty() {
        return Err(HandlerError::permanent("the figures are invalid").into());
    }
    anyhow::ensure!(earlier.len() > reports.failing, "the figures are missing");
    reports.written.push(unix_time);
    Ok(())
}

struct Replica {
    running: Running,
    ticker: JoinHandle<()>,
}

async fn open(breaker: Option<CircuitBreaker>) -> Stage<PostgresTarget> {
    printed(include_str!("printed/periodic.txt"));
    let mut stage = Stage::<PostgresTarget>::open().await.unwrap();
    stage.config.retry = RetryPolicy::fixed(Duration::from_millis(200)).max_retries(10_000);
    stage.config.delivery.circuit_breaker = breaker;
    stage
}

async fn start<const TEST: usize>(stage: &Stage<PostgresTarget>) -> Replica {
    let builder = stage.builder().await.handlers(handlers![report]).around(in_test::<TEST>);
    let outbox = builder.build().await.unwrap();
    Replica { running: outbox.start().await.unwrap(), ticker: tokio::spawn(schedule_reports(outbox, 1)) }
}

/// Waits for two reports, and checks that none was written twice.
async fn finish(stage: Stage<PostgresTarget>, reports: &Reports, replicas: Vec<Replica>) {
    reports.written.until("two later ticks", |written| (written.len() >= 2).then_some(())).await;
    for replica in replicas {
        replica.ticker.abort();
        replica.running.shutdown().await;
    }
    let mut written = reports.written.all();
    written.sort_unstable();
    assert!(written.is_sorted_by(|one, next| one < next), "{written:?}");
    stage.erase().await;
}

async fn on_three_replicas<const TEST: usize>(breaker: Option<CircuitBreaker>) {
    let stage = open(breaker).await;
    let replicas = futures::future::join_all((0..3).map(|_| start::<TEST>(&stage))).await;
    finish(stage, &OF_TEST[TEST], replicas).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn later_ticks_run_once_after_failing_ones() {
    on_three_replicas::<PLAIN>(None).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn later_ticks_run_once_behind_a_breaker() {
    on_three_replicas::<BREAKER>(Some(CircuitBreaker::default())).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn later_ticks_run_after_failing_ones_have_opened_the_circuit() {
    let stage = open(Some(CircuitBreaker::default().keys(2))).await;
    let replica = start::<OPEN_CIRCUIT>(&stage).await;
    stage
        .signals
        .at_least(1, "an open circuit", |signal| matches!(signal, Signal::CircuitOpened { .. }))
        .await;
    finish(stage, &OF_TEST[OPEN_CIRCUIT], vec![replica]).await;
}
