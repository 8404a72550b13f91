//! A database that is a long round trip from its workers.

use std::{sync::Arc, time::Duration};

use keylane::{
    HandlerError, Outbox, Registration, Signal,
    admin::Filter,
    inner::conditions::{Conditions, Passage, Written},
};
use tokio::time::Instant;

use crate::{
    databases::unreachable::Remote,
    delay::DelayProxy,
    guarantees::leases::Paused,
    ledger::{Ledger, Step, dealt, run_of},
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

/// Delays the answers to the calls whose names start with this text.
#[derive(Debug)]
pub(crate) struct LateAnswers(pub(crate) &'static str, pub(crate) Duration);

impl Conditions for LateAnswers {
    fn meet(&self, call: &'static str) -> Passage {
        let after = if call.starts_with(self.0) { self.1 } else { Duration::ZERO };
        Passage { after, ..Passage::default() }
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, _: Vec<Written>) {}
}

/// Fetches grow only while the database is slower than the handler. The paused clock makes that so on any machine.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn fetches_grow_with_distance_unless_their_size_is_set() {
    for batch_size in [None, Some(1_000)] {
        let (mut stage, ledger) = (Paused::new(), Ledger::default());
        stage.config.delivery.batch_size = batch_size.unwrap_or(stage.config.delivery.batch_size);
        stage.config.delivery.poll_interval = Duration::from_secs(30);
        let near = stage.outbox([ledger.keeper("h")]).await;
        stage.schedule(&near, &dealt(1_000, 12)).await;
        stage.pool = stage.pool.under(Arc::new(LateAnswers("", Duration::from_millis(200))));
        let (_, running) = stage.run([ledger.keeper("h")]).await;
        until_empty(&near).await;
        running.shutdown().await;
        assert_eq!(ledger.assert_in_order(), 12_000);
        let large = stage.signals.count(|signal| matches!(signal, Signal::Fetched { records: 1_001.., .. }));
        assert_eq!(large > 0, batch_size.is_none(), "{large} large fetches with {batch_size:?}");
    }
}

/// Together, the writes take longer than one call may.
pub(crate) async fn a_burst_of_dead_letters_repeats_no_call<T: Remote>(_: &Stage<T>) {
    let (mut stage, ledger) = (Stage::<T>::open().await.unwrap(), Ledger::default());
    stage.config.database.call_timeout = Duration::from_secs(5);
    let near = stage.outbox([ledger.keeper("h")]).await;
    stage.schedule(&near, &dealt(200, 1)).await;
    let refusing = ledger.handler("h", |_, _| Err(HandlerError::permanent("refused")));
    let (outbox, _proxy) = distant(&stage, 40, refusing.dead_letter_table()).await;
    let running = outbox.start().await.unwrap();
    until_empty(&near).await;
    running.shutdown().await;
    assert_eq!(near.admin().dead_letters(&Filter::all(), 0, 1_000).await.unwrap().len(), 200);
    assert_eq!(ledger.steps(Step::Began).len(), 200);
    stage.erase().await;
}
