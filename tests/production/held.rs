//! Unroutable, undecodable and held records can be corrected and discarded.

use std::time::Duration;

use keylane::{
    Mode, RawEvent, ScheduleOptions, Signal,
    admin::{Admin, FailedRecord, Filter},
};

use crate::{
    ledger::{Ledger, dealt, placed},
    recorder::eventually,
    stage::{Stage, until_empty},
    user::User,
};

async fn until_held(admin: &Admin, count: usize) -> Vec<FailedRecord> {
    let held = async || admin.held(&Filter::all(), 0, 1_000).await.unwrap();
    eventually("held records", async || Some(held().await).filter(|held| held.len() == count)).await
}

pub(crate) async fn records_of_a_removed_handler_are_discarded<T: User>(stage: &mut Stage<T>) {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        stage.config.mode = mode;
        let ledger = Ledger::default();
        stage.outbox([ledger.keeper("mail")]).await.publish_handlers().await.unwrap();
        let (outbox, running) = stage.run([ledger.keeper("books")]).await;
        let admin = outbox.admin();
        stage.schedule(&outbox, &dealt(3, 50)).await;
        until_held(&admin, 150).await;
        assert_eq!(admin.discard_all_held(&Filter::all().handler("books")).await.unwrap(), 0);
        assert_eq!(admin.discard_all_held(&Filter::all().handler("mail")).await.unwrap(), 150);
        until_empty(&outbox).await;
        assert_eq!(admin.counts().await.unwrap().stopped_lanes, []);
        ledger.until_done(150).await;
        running.shutdown().await;
    }
}

pub(crate) async fn an_undecodable_record_is_corrected_in_its_place<T: User>(stage: &mut Stage<T>) {
    let ledger = Ledger::default();
    let (outbox, running) = stage.run([ledger.keeper("books")]).await;
    let admin = outbox.admin();
    let payload = |number| serde_json::to_vec(&placed("order-1", number)).unwrap();
    for _ in 0..4 {
        let event = RawEvent::new("order.placed", "order-1", "null");
        outbox
            .transaction(async |tx| outbox.schedule_raw(tx, event, ScheduleOptions::new()).await)
            .await
            .unwrap();
    }
    let held = until_held(&admin, 4).await;
    assert!(!admin.discard(held[2].id).await.unwrap(), "it only waits behind another record");
    assert!(admin.discard_held(held[2].id).await.unwrap());
    assert!(admin.replace_held_payload(held[3].id, payload(2)).await.unwrap());
    assert_eq!(admin.stopped_lanes(&Filter::all(), 0, 1).await.unwrap()[0].held, 2);

    assert!(admin.discard(held[0].id).await.unwrap());
    until_held(&admin, 2).await;
    assert!(admin.retry(held[1].id).await.unwrap());
    until_held(&admin, 2).await;
    assert!(admin.replace_payload(held[1].id, payload(1)).await.unwrap());
    until_empty(&outbox).await;
    assert_eq!(ledger.done_of("order-1"), [1, 2]);
    running.shutdown().await;
}

/// Each new owner tries the record, and stops its lane anew.
pub(crate) async fn a_handover_does_not_restart_the_wait_of_an_undecodable_record<T: User>(
    stage: &mut Stage<T>,
) {
    let outbox = stage.outbox([Ledger::default().keeper("mail")]).await;
    let (admin, event) = (outbox.admin(), RawEvent::new("order.placed", "order-1", "null"));
    outbox
        .transaction(async |tx| outbox.schedule_raw(tx, event, ScheduleOptions::new()).await)
        .await
        .unwrap();
    let mut waited = Duration::ZERO;
    for owners in 1..=2 {
        let running = outbox.start().await.unwrap();
        let is_undecodable = |signal: &Signal| matches!(signal, Signal::Undecodable { .. });
        eventually("its try", async || (stage.signals.count(is_undecodable) == owners).then_some(())).await;
        let lanes = async || admin.stopped_lanes(&Filter::all(), 0, 1).await.unwrap();
        let explained = eventually("its stop", async || {
            admin.explain_record(1).await.unwrap().filter(|found| found.blocked_for.is_some())
        })
        .await;
        running.shutdown().await;
        assert!(lanes().await[0].since >= waited && explained.blocked_for >= Some(waited), "{explained:?}");
        tokio::time::sleep(Duration::from_secs(1)).await;
        waited = lanes().await[0].since;
    }
}
