//! The searches of an operator, on every store.

use std::time::Duration;

use keylane::{
    Completed, HandlerError, ScheduleOptions,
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
