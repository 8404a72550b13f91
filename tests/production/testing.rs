//! What users need for their own tests and services: `keylane::testing`, `anyhow` and the health handle.

use std::time::Duration;

use anyhow::{Context, anyhow};
use keylane::{
    CircuitBreaker, HandlerError, Mode, RetryPolicy, ScheduleOptions,
    admin::{Filter, Status},
    handlers, outbox_handler,
    testing::{TestError, run_until_idle, scheduled},
};
use serde_json::json;

use crate::{
    ledger::{Cancelled, Ledger, Placed, Step, dealt, placed, run_of, typed},
    stage::Stage,
    target::{MemoryTarget, PostgresTarget},
    user::User,
};

const HOUR: Duration = Duration::from_secs(3600);

pub(crate) async fn running_until_idle_skips_backoff_but_not_delays<T: User>(stage: &mut Stage<T>) {
    assert_eq!(retried_twice(stage).await, [1, 1, 1, 2, 2, 2]);
}

pub(crate) async fn running_until_idle_works_in_claimed_mode<T: User>(stage: &mut Stage<T>) {
    stage.config.mode = Mode::Claimed;
    let mut calls = retried_twice(stage).await;
    calls.sort_unstable();
    assert_eq!(calls, [1, 1, 1, 2, 2, 2]);
}

async fn retried_twice<T: User>(stage: &mut Stage<T>) -> Vec<u32> {
    stage.config.retry = RetryPolicy::fixed(HOUR).max_delay(HOUR).max_retries(2);
    let ledger = Ledger::default();
    let calls = ledger.clone();
    let flaky = typed("flaky", move |event, delivery| {
        calls.push(Step::Began, &event, &delivery);
        async move { if delivery.attempt < 3 { Err(HandlerError::new("busy")) } else { Ok(()) } }
    });
    let outbox = stage.outbox([flaky, Ledger::default().keeper("second")]).await;
    stage.schedule(&outbox, &run_of("a", 2)).await;
    assert_eq!(scheduled::<Placed>(&outbox).await.unwrap(), run_of("a", 2));
    assert_eq!(scheduled::<Cancelled>(&outbox).await.unwrap(), []);
    let later = placed("later", 9);
    outbox.transaction(async |tx| outbox.schedule_after(tx, &later, HOUR).await).await.unwrap();

    assert_eq!(run_until_idle(&outbox).await.unwrap().records, [(Status::Delayed, 2)]);
    assert_eq!(scheduled::<Placed>(&outbox).await.unwrap(), [later]);
    ledger.all().iter().map(|entry| entry.event.number).collect()
}

#[tokio::test(start_paused = true)]
async fn a_target_that_never_returns_is_an_error() {
    let stage = Stage::<MemoryTarget>::open().await.unwrap();
    let outbox = stage.outbox([typed("down", async |_, _| Err(HandlerError::unavailable(HOUR)))]).await;
    stage.schedule(&outbox, &run_of("a", 1)).await;
    assert!(matches!(run_until_idle(&outbox).await, Err(TestError::NeverIdle)));
}

#[outbox_handler(id = "wrapping")]
async fn wrapping(event: Placed) -> anyhow::Result<()> {
    match event.number {
        1 => Err(anyhow!(HandlerError::permanent(anyhow!("no card").context("declined")))).context("billing"),
        _ => Err(anyhow!("busy")),
    }
}

#[tokio::test(start_paused = true)]
async fn a_permanent_error_stays_permanent_inside_anyhow() {
    let stage = Stage::<MemoryTarget>::open().await.unwrap();
    let outbox = stage.outbox(handlers![wrapping]).await;
    stage.schedule(&outbox, &[placed("a", 1), placed("b", 2)]).await;
    run_until_idle(&outbox).await.unwrap();
    let failed = outbox.admin().failed(&Filter::default(), 0, 10).await.unwrap();
    let found: Vec<_> = failed.iter().map(|record| (record.attempts, record.last_error.as_deref())).collect();
    assert_eq!(found, [(1, Some("billing: declined: no card")), (3, Some("busy"))]);
}

#[tokio::test(start_paused = true)]
async fn an_open_circuit_is_named_with_a_remedy_that_works() {
    for keys in [10_usize, 65_536] {
        let stage = Stage::<MemoryTarget>::open().await.unwrap();
        let handler = Ledger::default().handler("mailer", |_, _| Err(HandlerError::new("status 500")));
        let outbox = stage.outbox([handler.circuit_breaker(CircuitBreaker::default().keys(keys))]).await;
        stage.schedule(&outbox, &dealt(12, 1)).await;
        match run_until_idle(&outbox).await {
            Ok(left) => assert_eq!((keys, left.of(Status::Failed)), (65_536, 12)),
            Err(error) => assert!(keys == 10 && error.to_string().contains("keys(65_536)"), "{error}"),
        }
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_delayed_event_is_made_due_by_a_retry_and_a_refused_commit_is_not_in_doubt() {
    let stage = Stage::<PostgresTarget>::open().await.unwrap();
    let (ledger, later) = (Ledger::default(), ScheduleOptions::new().after(HOUR));
    let outbox = stage.outbox([ledger.keeper("mailer")]).await;
    outbox.transaction(async |tx| outbox.schedule_with(tx, &placed("a", 1), later).await).await.unwrap();
    let admin = outbox.admin();
    let delayed = admin.records(keylane::admin::Stage::Scheduled, &Filter::all(), 0, 1).await.unwrap();
    assert!(admin.retry(delayed.items[0].id).await.unwrap());
    run_until_idle(&outbox).await.unwrap();
    assert_eq!(ledger.done_of("a"), [1]);

    let twice = "CREATE TEMP TABLE once (id int UNIQUE INITIALLY DEFERRED); INSERT INTO once VALUES (1), (1)";
    let error = outbox.transaction(async |tx| sqlx::raw_sql(twice).execute(tx).await).await.unwrap_err();
    for text in [error.to_string(), format!("{error:?}")] {
        assert!(text.starts_with("the commit was refused: "), "{text}");
    }
    stage.erase().await;
}

#[tokio::test(start_paused = true)]
async fn a_health_handle_outlives_the_workers() {
    let stage = Stage::<MemoryTarget>::open().await.unwrap();
    let (_outbox, running) = stage.run(handlers![wrapping]).await;
    let handle = running.health_handle();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(json!(handle.health()), json!({"live": true, "ready": true, "state": "healthy"}));
    running.shutdown().await;
    let stopped =
        json!({"live": true, "ready": false, "state": "degraded", "reasons": [{"reason": "stopping"}]});
    assert_eq!(json!(handle.health()), stopped);
}
