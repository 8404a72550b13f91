//! The searches of an operator, on every store.

use std::time::Duration;

use keylane::{
    Completed, HandlerError, RetryPolicy, ScheduleOptions,
    admin::{Filter, Reason, Stage as State, Status},
};

use crate::{
    ledger::{Ledger, Step, placed},
    stage::{Stage, until_count},
    user::User,
};

pub(crate) async fn records_are_found_by_event_stage_and_held_count<T: User>(stage: &mut Stage<T>) {
    stage.config.retention.completed = Completed::Archive;
    let ledger = Ledger::default();
    let handler = ledger.handler("books", |event, _| match &*event.key {
        "fine" => Ok(()),
        "busy" => Err(HandlerError::new("busy").retry_after(Duration::from_secs(3_600))),
        _ => Err(HandlerError::permanent("declined")),
    });
    let (outbox, running) = stage.run([handler]).await;
    stage
        .schedule(&outbox, &["fine", "a", "b", "busy", "b", "b", "busy", "a"].map(|key| placed(key, 1)))
        .await;
    until_count(&outbox, Status::Pending, 0).await;
    running.shutdown().await;
    stage.schedule(&outbox, &[placed("ready", 1)]).await;
    let later = ScheduleOptions::new().after(Duration::from_secs(3_600));
    outbox.transaction(async |tx| outbox.schedule_with(tx, &placed("later", 1), later).await).await.unwrap();

    let (admin, books) = (outbox.admin(), Filter::all().handler("books"));
    for (state, filter, keys) in [
        (State::Pending, &books, &["ready"][..]),
        (State::Retrying, &books, &["busy"]),
        (State::Scheduled, &books, &["later"]),
        (State::Held, &books, &["b", "b", "busy", "a"]),
        (State::Held, &books.clone().key("a"), &["a"]),
        (State::Failed, &books, &["a", "b"]),
        (State::Failed, &Filter::all().handler("mail"), &[]),
    ] {
        let found = admin.records(state, filter, 0, 10).await.unwrap();
        assert_eq!(
            Vec::from_iter(found.items.iter().map(|record| record.lane.key.as_str())),
            keys,
            "{state:?}"
        );
        assert_eq!(found.limitation, None);
    }
    let ranked = admin.most_held(&books, 10).await.unwrap().items;
    assert_eq!(
        Vec::from_iter(ranked.iter().map(|stop| (stop.lane.key.as_str(), stop.held))),
        [("b", 2), ("a", 1), ("busy", 1)]
    );
    assert_eq!(admin.most_held(&Filter::all(), 1).await.unwrap().items[0].record, ranked[0].record);
    assert_eq!(admin.held_behind(&[ranked[0].record, ranked[1].record]).await.unwrap(), 3);
    for (key, reason, held) in [("fine", Reason::Delivered, 0), ("b", Reason::Failed, 2)] {
        let call = ledger.steps(Step::Began).into_iter().find(|call| call.event.key == key).unwrap();
        let found = admin.explain_event(call.delivery.event_id).await.unwrap().items;
        assert_eq!(Vec::from_iter(found.iter().map(|found| (found.reason, found.held))), [(reason, held)]);
    }
}

/// There are more delayed records than one statement reads, and they are older and due sooner.
pub(crate) async fn retries_are_found_beside_many_delayed_records<T: User>(stage: &mut Stage<T>) {
    const HOUR: Duration = Duration::from_secs(3_600);
    let ledger = Ledger::default();
    let handler = ledger.handler("books", |event, delivery| match (event.number, delivery.attempt) {
        (1, ..4) => Err(HandlerError::new("a bug")),
        _ => Err(HandlerError::new("busy").retry_after(HOUR)),
    });
    // No stopped lane leads to the retries in this mode.
    (stage.config.mode, stage.config.retry) =
        (keylane::Mode::Claimed, RetryPolicy::fixed(Duration::from_millis(1)));
    let outbox = stage.outbox([handler]).await;
    for round in 0..12 {
        let reminders = Vec::from_iter((0..5_000).map(|key| placed(&format!("reminder-{round}-{key}"), 1)));
        let later = ScheduleOptions::new().after(HOUR / 2);
        outbox.transaction(async |tx| outbox.schedule_all_with(tx, &reminders, later).await).await.unwrap();
    }
    let running = outbox.start().await.unwrap();
    stage.schedule(&outbox, &Vec::from_iter((0..400).map(|key| placed(&format!("k{key}"), key % 2)))).await;
    ledger.until(Step::Failed, None, 200 + 4 * 200).await;
    running.shutdown().await;

    let (admin, all) = (outbox.admin(), Filter::all());
    let first = admin.records(State::Retrying, &all, 0, 300).await.unwrap();
    let rest = admin.records(State::Retrying, &all, first.items.last().unwrap().id, 300).await.unwrap();
    assert_eq!((first.items.len(), rest.items.len(), first.limitation), (300, 100, None));
    let overview = admin.overview().await.unwrap();
    assert_eq!(overview.backlog.retrying.value, 400);
    let exhausted = overview.alarms.iter().find(|alarm| alarm.kind.as_str() == "retries_exhausted");
    assert_eq!(exhausted.map(|alarm| alarm.value), Some(200), "{:?}", overview.alarms);
    assert_eq!(admin.retry_all(&all, 0).await.unwrap().changed, 200);
}
