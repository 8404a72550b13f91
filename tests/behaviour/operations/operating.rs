//! What an operator can do to records that have not failed, and what the tools say of them.

use std::time::Duration;

use keylane::{
    CircuitBreaker, Completed, Delivery, Handler, HandlerError, Mode, Registration, RetryPolicy,
    ScheduleOptions, Signal,
    admin::{self, Admin, Failures, Filter, Status},
    partition::Partition,
};

use crate::{
    ledger::{Ledger, Placed, Step, dealt, placed, run_of},
    recorder::eventually,
    stage::{Stage, until_count, until_empty},
    user::User,
};

const HOUR: Duration = Duration::from_secs(3_600);

async fn ids_in(admin: &Admin, stage: admin::Stage, count: usize) -> Vec<i64> {
    let listed = async || {
        let found = admin.records(stage, &Filter::all(), 0, 100).await.unwrap().items;
        (found.len() == count).then(|| found.iter().map(|record| record.id).collect())
    };
    eventually("records in that stage", listed).await
}

pub(crate) async fn waiting_and_delayed_records_are_retried_or_discarded_now<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let handler = ledger.handler("h", |event, delivery| {
        match event.key != "later" && event.number + delivery.attempt == 2 {
            true => Err(HandlerError::new("down")),
            false => Ok(()),
        }
    });
    let (outbox, running) = stage.run([handler.retry(RetryPolicy::fixed(HOUR).max_delay(HOUR))]).await;
    stage.schedule(&outbox, &[run_of("kept", 2), run_of("dropped", 2)].concat()).await;
    let (admin, later) = (outbox.admin(), run_of("later", 5));
    outbox
        .transaction(async |tx| {
            outbox.schedule_all_with(tx, &later, ScheduleOptions::new().after(HOUR)).await
        })
        .await
        .unwrap();
    let waiting = ids_in(&admin, admin::Stage::Retrying, 2).await;
    let remedy = admin.explain_record(waiting[0]).await.unwrap().unwrap().remedy;
    assert!(admin.retry(waiting[0]).await.unwrap() && admin.discard(waiting[1]).await.unwrap());
    assert_eq!(remedy, Some(format!("keylane failed retry {}", waiting[0])));
    let delayed = ids_in(&admin, admin::Stage::Scheduled, 5).await;
    assert_eq!(admin.retry_records(Failures::Records, &delayed).await.unwrap(), 5);
    until_empty(&outbox).await;
    running.shutdown().await;
    assert_eq!(
        ["kept", "dropped", "later"].map(|key| ledger.done_of(key)),
        [&[1, 2][..], &[2], &[1, 2, 3, 4, 5]]
    );
}

pub(crate) async fn a_retry_probes_an_open_circuit<T: User>(stage: &Stage<T>) {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let (ledger, mut config) = (Ledger::default(), stage.config.clone());
        let calls = ledger.clone();
        let handler = ledger.handler("h", move |_, _| {
            if calls.steps(Step::Failed).len() < 2 { Err(HandlerError::new("down")) } else { Ok(()) }
        });
        let breaker = CircuitBreaker::default().keys(2).probe_interval(HOUR).max_probe_interval(HOUR);
        (config.mode, config.retry) = (mode, RetryPolicy::fixed(HOUR).max_delay(HOUR));
        let outbox = stage
            .builder()
            .await
            .config(config)
            .handler(handler.circuit_breaker(breaker))
            .build()
            .await
            .unwrap();
        stage.schedule(&outbox, &dealt(2, 1)).await;
        let (running, admin) = (outbox.start().await.unwrap(), outbox.admin());
        let waiting = ids_in(&admin, admin::Stage::Retrying, 2).await;
        stage.signals.at_least(1, "an open circuit", |it| matches!(it, Signal::CircuitOpened { .. })).await;
        assert_eq!(admin.retry_records(Failures::Records, &waiting).await.unwrap(), 2);
        // The worker may not know yet that the failures are stored. Its probe is then put off by a tenth of the interval.
        let is_delivered = async || {
            admin.retry_records(Failures::Records, &waiting).await.unwrap();
            admin.counts().await.unwrap().records.is_empty().then_some(())
        };
        eventually("a retry to close the circuit", is_delivered).await;
        running.shutdown().await;
    }
}

struct SkipsFirst(Ledger);

impl Handler for SkipsFirst {
    type Event = Placed;

    async fn handle(&self, event: Placed, delivery: &Delivery) -> Result<(), HandlerError> {
        if event.number == 1 {
            delivery.sends_nothing();
        }
        self.0.push(Step::Done, &event, delivery);
        Ok(())
    }
}

pub(crate) async fn a_record_that_was_not_sent_is_reported_as_skipped<T: User>(stage: &Stage<T>) {
    for (mode, completed) in [(Mode::Partitioned, Completed::Keep), (Mode::Claimed, Completed::Archive)] {
        let (ledger, mut config) = (Ledger::default(), stage.config.clone());
        (config.mode, config.retention.completed) = (mode, completed);
        let handler = Registration::typed(mode.as_str(), SkipsFirst(ledger.clone()));
        let outbox = stage.builder().await.config(config).handler(handler).build().await.unwrap();
        stage.schedule(&outbox, &run_of("k", 2)).await;
        let (running, admin) = (outbox.start().await.unwrap(), outbox.admin());
        ledger.until_done(2).await;
        // A shutdown gives up on its last report after a second, so this waits for a regular one.
        let reported = async || {
            let handlers = admin.overview().await.unwrap().handlers;
            let handler = handlers.into_iter().find(|handler| handler.id.as_str() == mode.as_str())?;
            Some(handler.activity).filter(|activity| activity.delivered > 0)
        };
        eventually("a report of the delivery", reported).await;
        running.shutdown().await;
        let activity = reported().await.unwrap();
        assert_eq!((activity.delivered, activity.errors), (1, 0));
        for call in ledger.steps(Step::Done) {
            let found = admin.explain_event(call.delivery.event_id).await.unwrap().items;
            assert_eq!(
                found[0].reason.as_str(),
                if call.event.number == 1 { "skipped" } else { "delivered" }
            );
        }
        admin.retire_handler(mode.as_str()).await.unwrap();
    }
}

pub(crate) async fn ages_do_not_count_from_scheduling<T: User + crate::target::SqlTarget>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let handler = ledger.handler("h", |event, _| {
        Err(if event.key == "failed" { HandlerError::permanent("bad") } else { HandlerError::new("down") })
    });
    let outbox = stage
        .outbox([handler.stop_on_first_failure(false).retry(RetryPolicy::fixed(HOUR).max_delay(HOUR))])
        .await;
    stage.schedule(&outbox, &[placed("failed", 1)]).await;
    outbox
        .transaction(async |tx| {
            outbox.schedule_after(tx, &placed("delayed", 1), Duration::from_millis(1)).await
        })
        .await
        .unwrap();
    stage.execute("UPDATE {outbox}record SET created_at = '2001-01-01'").await;
    let (running, admin) = (outbox.start().await.unwrap(), outbox.admin());
    ids_in(&admin, admin::Stage::Retrying, 1).await;
    until_count(&outbox, Status::Failed, 1).await;
    running.shutdown().await;
    assert_eq!(admin.retry_all(&Filter::all(), 0).await.unwrap().changed, 1);
    let overview = admin.overview().await.unwrap();
    assert_eq!(Vec::from_iter(overview.alarms.iter().map(|alarm| alarm.kind)), [admin::AlarmKind::NoWorkers]);
    assert!(overview.stalls.is_empty(), "{:?}", overview.stalls);
}

#[tokio::test]
async fn failures_of_different_destinations_are_grouped_apart() {
    let stage = Stage::<crate::target::MemoryTarget>::open().await.unwrap();
    let (outbox, _running) = stage
        .run([Ledger::default().handler("h", |event, _| Err(HandlerError::permanent(event.key.clone())))])
        .await;
    let patterns = [
        "https://api#.example.com returned 500",
        "http://localhost:900# is down",
        "connect to 10.0.0.#:25: refused",
        "the queue \"orders-#\" is full",
        "https://example.com/orders/# failed at 12:30:0#",
    ];
    let errors =
        patterns.iter().flat_map(|text| ["1", "2"].map(|digit| placed(&text.replace('#', digit), 1)));
    stage.schedule(&outbox, &Vec::from_iter(errors)).await;
    until_count(&outbox, Status::Failed, 10).await;
    let failures = outbox.admin().failures(Failures::Records, &Filter::all(), 0, 100).await.unwrap();
    assert_eq!(admin::ErrorGroup::of(&failures).len(), 9, "only the last two have the same destination");
}

pub(crate) async fn no_call_starts_after_an_erasure_during_a_drain<T: User>(stage: &Stage<T>) {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let (ledger, mut config, mut cluster) = (Ledger::default(), stage.config.clone(), Vec::new());
        (config.mode, config.retention.completed) = (mode, Completed::Archive);
        config.delivery.claim_lease = Duration::from_secs(10);
        config.database.call_timeout = Duration::from_secs(5);
        for _ in 0..2 {
            let slow = ledger.keeper("slow").rate(keylane::handler::Rate::per_second(20));
            let failing = ledger.handler("failing", |event, _| {
                if event.key == "user-7" { Err(HandlerError::permanent("bad")) } else { Ok(()) }
            });
            let outbox = stage
                .builder()
                .await
                .config(config.clone())
                .handlers([slow, failing.independent()])
                .build()
                .await
                .unwrap();
            cluster.push((outbox.start().await.unwrap(), outbox));
        }
        let (outbox, admin) = (&cluster[0].1, cluster[0].1.admin());
        let is_duplicate = async |key: &str, dedup_key: &str, delay| {
            let options = ScheduleOptions::new().dedup_key(format!("{mode:?}:{dedup_key}"));
            let options = if let Some(delay) = delay { options.after(delay) } else { options };
            outbox
                .transaction(async |tx| outbox.schedule_with(tx, &placed(key, 0), options).await)
                .await
                .unwrap()
                .duplicate
        };
        assert!(
            !is_duplicate("user-7", "welcome-user-7", None).await
                && !is_duplicate("user-7", "reminder", Some(HOUR)).await
        );
        assert!(!is_duplicate("user-71", "welcome-user-71", None).await);
        stage.schedule(outbox, &run_of("user-7", 1_200)).await;
        ledger.until(Step::Done, Some("user-7"), 3).await;

        assert_eq!(admin.erase_key("user-7", true).await.unwrap().dedup_keys, 2);
        let erased = admin.erase_key("user-7", false).await.unwrap();
        assert!(erased.records > 1_200 && erased.dedup_keys == 2, "{erased:?}");
        let calls = || ledger.steps(Step::Began).iter().filter(|call| call.event.key == "user-7").count();
        let before = calls();
        let mut others = (0..10_000).map(|number| format!("other-{number}"));
        let neighbour = others.find(|key| Partition::of(key) == Partition::of("user-7")).unwrap();
        stage.schedule(outbox, &run_of(&neighbour, 20)).await;
        until_empty(outbox).await;
        assert_eq!(
            (calls(), admin.erase_key("user-7", true).await.unwrap()),
            (before, admin::Erased::default())
        );
        assert!(
            admin.counts().await.unwrap().stopped_lanes.is_empty()
                && is_duplicate("user-71", "welcome-user-71", None).await
        );
        for (running, _) in cluster {
            running.shutdown().await;
        }
    }
}
