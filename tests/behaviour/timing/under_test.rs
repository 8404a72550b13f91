//! Users' tests let time pass without sleeping.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, UNIX_EPOCH},
};

use keylane::{
    CircuitBreaker, HandlerError, Periodic, RetryPolicy, ScheduleOptions,
    admin::Status,
    testing::{advance, run_once, run_until_idle, tick},
};

use super::periodic::event;
use crate::{
    guarantees::leases::s,
    ledger::{Ledger, Step, placed},
    stage::Stage,
    user::User,
};

const DAY: Duration = Duration::from_secs(86_400);

pub(crate) async fn the_first_reminder_comes_without_the_second<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let outbox = stage.outbox([ledger.keeper("mail")]).await;
    let after = |days| ScheduleOptions::new().after(DAY * days);
    for (event, options) in [
        (placed("ann", 7), after(7)),
        (placed("ann", 6), after(6)),
        (placed("ann", 3), after(3)),
        (placed("ann", 30), after(30).dedup_key("last")),
        (placed("bob", 5), after(5).expires_after(DAY * 6)),
    ] {
        outbox.transaction(async |tx| outbox.schedule_with(tx, &event, options).await).await.unwrap();
    }
    for (days, done, failed) in [(2, &[][..], 0), (1, &[3], 0), (4, &[3, 6, 7], 1)] {
        advance(&outbox, DAY * days).await.unwrap();
        assert_eq!(run_until_idle(&outbox).await.unwrap().of(Status::Failed), failed);
        assert_eq!(ledger.done_of("ann"), done);
    }
    let again = outbox.transaction(async |tx| {
        outbox.cancel_dedup_key(tx, "ann", "last").await?;
        outbox.schedule_with(tx, &placed("ann", 31), after(1).dedup_key("last")).await
    });
    assert!(!again.await.unwrap().duplicate, "cancelling still frees the dedup key");
}

pub(crate) async fn a_target_is_down_and_then_up<T: User>(stage: &Stage<T>) {
    let (ledger, is_up) = (Ledger::default(), Arc::new(AtomicBool::new(false)));
    let handler = |id, delay| {
        let is_up = Arc::clone(&is_up);
        let handler =
            ledger.handler(
                id,
                move |_, _| if is_up.load(SeqCst) { Ok(()) } else { Err(HandlerError::new("down")) },
            );
        handler.retry(RetryPolicy::fixed(delay).max_delay(delay).max_retries(9)).independent()
    };
    let outbox = stage.outbox([handler("quick", Duration::from_millis(1)), handler("slow", s(240))]).await;
    stage.schedule(&outbox, &[placed("ann", 1)]).await;
    let calls =
        |id: &str| ledger.steps(Step::Began).iter().filter(|call| call.delivery.handler == id).count();
    for (seconds, expected) in [(0, [1, 1]), (60, [2, 1]), (180, [3, 2])] {
        advance(&outbox, s(seconds)).await.unwrap();
        run_once(&outbox).await.unwrap();
        assert_eq!([calls("quick"), calls("slow")], expected);
    }
    is_up.store(true, SeqCst);
    advance(&outbox, s(240)).await.unwrap();
    run_once(&outbox).await.unwrap();
    assert_eq!(ledger.done_of("ann"), [1, 1]);
}

pub(crate) async fn a_tick_is_scheduled_only_on_request<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let builder = stage.builder().await.periodic(Periodic::every("report", s(60)), event);
    let outbox = builder.handler(ledger.keeper("report")).build().await.unwrap();
    let ticked = tick(&outbox, "report", UNIX_EPOCH + s(600)).await.unwrap();
    assert_eq!(ticked.previous, UNIX_EPOCH + s(540));
    run_until_idle(&outbox).await.unwrap();
    assert_eq!(ledger.done_of("540"), [600]);
    assert!(stage.store().schedules().await.unwrap().progress.is_empty());
    assert!(tick(&outbox, "raport", UNIX_EPOCH).await.unwrap_err().to_string().contains("\"raport\""));
}

pub(crate) async fn a_breaker_keeps_a_record_for_a_day<T: User>(stage: &Stage<T>) {
    let handler = Ledger::default().handler("mail", |_, _| Err(HandlerError::new("down")));
    let handler = handler.retry(RetryPolicy::default()).circuit_breaker(CircuitBreaker::default());
    let outbox = stage.outbox([handler]).await;
    stage.schedule(&outbox, &[placed("ann", 1)]).await;
    for (step, failed) in [(s(60), 0), (DAY, 1)] {
        for _ in 0..4 {
            advance(&outbox, step).await.unwrap();
            run_once(&outbox).await.unwrap();
        }
        assert_eq!(outbox.admin().counts().await.unwrap().of(Status::Failed), failed, "steps of {step:?}");
    }
}
