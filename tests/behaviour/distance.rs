//! A database that is a long round trip from its workers.

use std::time::Duration;

use keylane::{HandlerError, Outbox, Registration, Signal};

use crate::{
    delay::DelayProxy,
    ledger::{Ledger, dealt, run_of},
    outages::Remote,
    stage::{Stage, until_empty},
    target::SqlTarget,
};

async fn distant<T: Remote>(
    stage: &Stage<T>,
    rtt_ms: u64,
    handler: Registration,
) -> (Outbox<T::Db>, DelayProxy) {
    let url = format!("postgres://127.0.0.1:{}", T::port(&stage.pool));
    let proxy = DelayProxy::start(&url, Duration::from_millis(rtt_ms)).unwrap();
    let pool = T::behind(&stage.pool, proxy.url().rsplit(':').next().unwrap().parse().unwrap());
    let builder = Outbox::builder(pool).config(stage.config.clone()).observer(stage.signals.clone());
    (builder.handler(handler).build().await.unwrap(), proxy)
}

pub(crate) async fn migrate_and_start_work_at_200_ms<T: Remote>(_: &Stage<T>) {
    let (stage, ledger) = (Stage::<T>::bare().await.unwrap(), Ledger::default());
    // A completion, a retry and a hold in one settle take the most round trips.
    let flaky = ledger.handler("h", |event, delivery| match (event.number, delivery.attempt) {
        (2, 1) => Err(HandlerError::new("once")),
        _ => Ok(()),
    });
    let (outbox, _proxy) = distant(&stage, 200, flaky).await;
    outbox.migrate().await.unwrap();
    let running = tokio::time::timeout(Duration::from_secs(90), outbox.start()).await.unwrap().unwrap();
    stage.schedule(&outbox, &run_of("k", 3)).await;
    ledger.until_done(3).await;
    assert_eq!(ledger.assert_in_order(), 3);
    running.shutdown().await;
    stage.erase().await;
}

pub(crate) async fn delivery_after_two_crashes_takes_no_round_trip_per_record<T: Remote + SqlTarget>(
    stage: &Stage<T>,
) {
    let ledger = Ledger::default();
    let near = stage.outbox([ledger.keeper("h")]).await;
    stage.schedule(&near, &dealt(1_000, 5)).await;
    stage.execute("UPDATE {outbox}partition SET crashes = 2").await;
    let (outbox, _proxy) = distant(stage, 25, ledger.keeper("h")).await;
    let running = outbox.start().await.unwrap();
    until_empty(&near).await;
    assert_eq!(ledger.assert_in_order(), 5_000);
    assert!(stage.signals.count(|signal| matches!(signal, Signal::CrashesSuspected { .. })) > 0);
    running.shutdown().await;
}

pub(crate) async fn many_keys_resume_without_a_round_trip_each<T: Remote>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let near = stage.outbox([ledger.keeper("h")]).await;
    stage.schedule(&near, &dealt(800, 2)).await;
    let flaky = ledger.handler("h", |event, delivery| match (event.number, delivery.attempt) {
        (1, 1) => Err(HandlerError::new("once")),
        _ => Ok(()),
    });
    let (outbox, _proxy) = distant(stage, 40, flaky).await;
    let running = outbox.start().await.unwrap();
    until_empty(&near).await;
    assert_eq!(ledger.assert_in_order(), 1_600);
    running.shutdown().await;
}
