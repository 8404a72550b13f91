//! Targets of handlers that are away: how long records wait for them, and who is told.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use keylane::{
    HandlerError, RetryPolicy, Signal,
    admin::{Filter, Stage as State, Status},
    health::Degradation,
};

use crate::{
    ledger::{Ledger, Step, placed, run_of},
    operations::health::{until_degraded, until_healthy},
    stage::{Stage, until_count, until_empty},
    user::User,
};

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) async fn an_unavailable_target_counts_no_attempt<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let calls = AtomicU32::new(0);
    let handler = ledger.handler("bookkeeper", move |_, _| match calls.fetch_add(1, SeqCst) {
        0..5 => Err(HandlerError::unavailable(millis(100))),
        _ => Ok(()),
    });
    let (outbox, running) = stage.run([handler.retry(RetryPolicy::never())]).await;
    stage.schedule(&outbox, &run_of("order-1", 3)).await;
    ledger.until_done(3).await;
    until_empty(&outbox).await;
    running.shutdown().await;
    let attempts: Vec<(u32, u32)> =
        ledger.steps(Step::Began).iter().map(|entry| (entry.event.number, entry.delivery.attempt)).collect();
    assert_eq!(attempts, [(1, 1), (1, 1), (1, 1), (1, 1), (1, 1), (1, 1), (2, 1), (3, 1)]);
    let told = stage.signals.picked(|signal| match signal {
        Signal::TargetUnavailable { delay, .. } => Some(*delay),
        _ => None,
    });
    assert_eq!(told, [millis(100); 5]);
}

pub(crate) async fn a_target_that_is_away_for_long_raises_an_alarm_until_it_is_back<T: User>(
    stage: &Stage<T>,
) {
    let (ledger, back) = (Ledger::default(), Arc::new(AtomicBool::new(false)));
    let is_back = Arc::clone(&back);
    let handler = ledger.handler("bookkeeper", move |_, _| match is_back.load(SeqCst) {
        false => Err(HandlerError::unavailable(millis(100))),
        true => Ok(()),
    });
    let policy = RetryPolicy::never().unavailable_alarm(millis(300));
    let (outbox, running) = stage.run([handler.retry(policy)]).await;
    stage.schedule(&outbox, &[placed("order-1", 1), placed("order-2", 2)]).await;
    let is_away = |reason: &Degradation| matches!(reason, Degradation::TargetAway { handler, .. } if *handler == "bookkeeper");
    until_degraded(&running, is_away).await;
    assert!(running.health().ready, "other handlers go on");
    let alarm = |signal: &Signal| matches!(signal, Signal::TargetAway { .. });
    stage.signals.at_least(1, "the alarm", alarm).await;
    back.store(true, SeqCst);
    ledger.until_done(2).await;
    until_healthy(&running).await;
    // The health changes before the signal is given, so signals are counted once all calls have ended.
    running.shutdown().await;
    assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::TargetBack { .. })), 1);
    assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::RecordFailed { .. })), 0);
}

pub(crate) async fn a_deferred_record_is_pending_and_an_unavailable_one_is_retrying<T: User>(
    stage: &Stage<T>,
) {
    let handler = Ledger::default().handler("bookkeeper", |event, _| match &*event.key {
        "busy" => Err(HandlerError::new("no free slot").deferred(millis(60_000))),
        _ => Err(HandlerError::unavailable(millis(60_000))),
    });
    let (outbox, running) = stage.run([handler.retry(RetryPolicy::default())]).await;
    stage.schedule(&outbox, &[placed("busy", 1), placed("down", 2)]).await;
    until_count(&outbox, Status::Delayed, 2).await;
    running.shutdown().await;
    let (admin, all) = (outbox.admin(), Filter::all());
    let backlog = admin.overview().await.unwrap().backlog;
    assert_eq!((backlog.pending.value, backlog.retrying.value, backlog.scheduled.value), (1, 1, 0));
    assert!(backlog.oldest_ready.is_some());
    for (state, key, failing) in [(State::Pending, "busy", 0), (State::Retrying, "down", 1)] {
        let listed = admin.records(state, &all, 0, 10).await.unwrap().items;
        assert_eq!(Vec::from_iter(listed.iter().map(|record| record.lane.key.as_str())), [key]);
        assert_eq!(stage.store().failing_for(&[listed[0].id]).await.unwrap().len(), failing);
    }
    for lanes in
        [admin.stopped_lanes(&all, 0, 10).await.unwrap(), admin.most_held(&all, 1).await.unwrap().items]
    {
        assert_eq!(Vec::from_iter(lanes.iter().map(|stopped| stopped.lane.key.as_str())), ["down"]);
    }
    assert_eq!(admin.counts().await.unwrap().stopped_lanes, [(keylane::admin::StopReason::Retrying, 1)]);
    assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::AttemptFailed { .. })), 1);
    let busy = admin.records(State::Pending, &all, 0, 1).await.unwrap().items[0].id;
    assert!(admin.discard(busy).await.unwrap(), "a deferred record can be repaired");
}
