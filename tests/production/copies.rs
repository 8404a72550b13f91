//! Correcting an event for all its handlers, on every store.

use std::time::Duration;

use keylane::{
    Completed, HandlerError, Mode, ScheduleOptions,
    admin::{Admin, HistoryRecord, Status},
};

use crate::{
    ledger::{Ledger, Placed, Step, placed},
    recorder::eventually,
    stage::{Stage, until_count},
    user::User,
};

const HOUR: Duration = Duration::from_secs(3_600);
const CORRECTED: &[u8] = br#"{"key":"a","number":7}"#;

fn states(copies: &[HistoryRecord]) -> Vec<String> {
    let mut states =
        Vec::from_iter(copies.iter().map(|copy| format!("{} {}", copy.handler, copy.outcome.as_str())));
    states.sort();
    states
}

/// Waits until the records of the key's oldest event are in these states.
async fn until_states(admin: &Admin, key: &str, wanted: &[&str]) -> Vec<HistoryRecord> {
    eventually(&wanted.join(", "), async || {
        let records = admin.history(key, None, 9).await.unwrap().events.pop()?.records;
        (states(&records) == wanted).then_some(records)
    })
    .await
}

fn id_of(records: &[HistoryRecord], handler: &str) -> i64 {
    records.iter().find(|record| record.handler == handler).unwrap().id
}

fn refuses(event: &Placed) -> Result<(), HandlerError> {
    if event.number == 1 { Err(HandlerError::permanent("no such address")) } else { Ok(()) }
}

fn is_busy(event: &Placed) -> Result<(), HandlerError> {
    if event.number == 1 { Err(HandlerError::new("busy").retry_after(HOUR)) } else { Ok(()) }
}

fn received(ledger: &Ledger, handler: &str) -> Vec<u32> {
    let calls = ledger.steps(Step::Done).into_iter().filter(|call| call.delivery.handler == handler);
    calls.filter(|call| call.event.key == "a").map(|call| call.event.number).collect()
}

pub(crate) async fn every_waiting_copy_is_corrected_and_no_other_record<T: User>(stage: &mut Stage<T>) {
    stage.config.retry = stage.config.retry.clone().max_delay(HOUR);
    let ledger = Ledger::default();
    let (outbox, running) = stage
        .run([
            ledger.keeper("billing").independent(),
            ledger.handler("label", |event, _| refuses(event)),
            ledger.keeper("mail"),
            ledger.handler("sms", |event, _| refuses(event)).independent().dead_letter_table(),
            ledger.handler("webhook", |event, _| is_busy(event)).independent(),
        ])
        .await;
    let admin = outbox.admin();
    stage.schedule(&outbox, &[placed("a", 1), placed("b", 1), placed("a", 2)]).await;
    let waiting = ["label failed", "mail held", "sms dead_letter", "webhook retrying"];
    let label = id_of(&until_states(&admin, "a", &waiting).await, "label");
    until_states(&admin, "b", &waiting).await;
    until_count(&outbox, Status::Pending, 0).await;
    assert_eq!(states(&admin.other_copies(label).await.unwrap().unwrap().unchanged), waiting[1..]);

    let copies = admin.replace_copies(label, CORRECTED.to_vec()).await.unwrap().unwrap();
    assert_eq!(states(&copies.replaced), ["label failed", "mail held", "webhook retrying"]);
    assert_eq!(states(&copies.unchanged), ["sms dead_letter"]);
    assert_eq!((copies.completed, copies.without_record), (vec![], vec!["billing".into()]));
    ledger.until(Step::Done, Some("a"), 9).await;
    for handler in ["label", "mail", "webhook"] {
        assert_eq!(received(&ledger, handler), [7, 2], "{handler}");
    }
    running.shutdown().await;
    let mail_of_b = admin.record(id_of(&until_states(&admin, "b", &waiting).await, "mail")).await.unwrap();
    assert_eq!(mail_of_b.unwrap().record.payload, br#"{"key":"b","number":1}"#);
    assert!(admin.replace_copies(label, CORRECTED.to_vec()).await.unwrap().is_none());
}

pub(crate) async fn copies_are_corrected_in_claimed_mode<T: User>(stage: &mut Stage<T>) {
    stage.config.retry = stage.config.retry.clone().max_delay(HOUR);
    (stage.config.mode, stage.config.retention.completed) = (Mode::Claimed, Completed::Archive);
    let ledger = Ledger::default();
    let (label, webhook) = (
        ledger.handler("label", |event, _| refuses(event)),
        ledger.handler("webhook", |event, _| is_busy(event)),
    );
    let (outbox, running) = stage.run([ledger.keeper("billing"), label, webhook]).await;
    let admin = outbox.admin();
    stage.schedule(&outbox, &[placed("a", 1)]).await;
    let records = until_states(&admin, "a", &["billing delivered", "label failed", "webhook retrying"]).await;
    let copies = admin.replace_copies(id_of(&records, "webhook"), CORRECTED.to_vec()).await.unwrap().unwrap();
    assert_eq!(states(&copies.replaced), ["label failed", "webhook retrying"]);
    assert_eq!(states(&copies.completed), ["billing delivered"]);
    assert!(copies.unchanged.is_empty() && copies.without_record.is_empty(), "{copies:?}");
    ledger.until_done(3).await;
    running.shutdown().await;
    assert_eq!(["billing", "label", "webhook"].map(|handler| received(&ledger, handler)), [[1], [7], [7]]);
}

pub(crate) async fn a_scheduled_copy_keeps_its_time_and_a_due_one_its_payload<T: User>(stage: &mut Stage<T>) {
    let ledger = Ledger::default();
    let outbox = stage.outbox([ledger.keeper("label"), ledger.keeper("mail")]).await;
    let (admin, later) = (outbox.admin(), ScheduleOptions::new().after(HOUR));
    outbox.transaction(async |tx| outbox.schedule_with(tx, &placed("a", 1), later).await).await.unwrap();
    let records = until_states(&admin, "a", &["label scheduled", "mail scheduled"]).await;
    let [label, mail] = ["label", "mail"].map(|handler| id_of(&records, handler));
    assert!(admin.retry(mail).await.unwrap());

    let copies = admin.replace_copies(label, CORRECTED.to_vec()).await.unwrap().unwrap();
    assert_eq!(
        [states(&copies.replaced), states(&copies.unchanged)],
        [["label scheduled"], ["mail pending"]]
    );
    let label = admin.record(label).await.unwrap().unwrap();
    assert!(label.record.payload == CORRECTED && label.due_in > Some(HOUR / 2), "{label:?}");
    assert_eq!(admin.record(mail).await.unwrap().unwrap().record.payload, br#"{"key":"a","number":1}"#);
}
