//! Retiring one record type of a handler that stays.

use std::time::Duration;

use keylane::{
    GenericHandler, HandlerError, Mode, Outbox, RawEvent, Record, RecordTypes, Registration, RetryPolicy,
    ScheduleOptions,
    admin::{Admin, InstanceId, Status},
    database::ErrorClass,
    inner::NewInstance,
};

use crate::{
    ledger::{Ledger, Step, dealt, placed},
    recorder::eventually,
    stage::{Stage, until_count, until_empty, until_reported},
    target::MemoryTarget,
    user::User,
};

const HOUR: Duration = Duration::from_secs(3_600);
const PAID: &str = "order.paid";

/// The handler while it has both types. It delivers nothing.
struct Before;

impl GenericHandler for Before {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        match record.delivery.key.as_str() {
            "failed" => Err(HandlerError::permanent("status 404")),
            _ => Err(HandlerError::new("status 503")),
        }
    }
}

fn before() -> Registration {
    Registration::generic("mail", RecordTypes::types([PAID, "order.placed"]), Before)
        .retry(RetryPolicy::fixed(HOUR).max_delay(HOUR))
}

async fn pay<T: User>(stage: &Stage<T>, outbox: &Outbox<T::Db>, keys: &[&str], options: ScheduleOptions) {
    let mut work = T::begin(&stage.pool).await;
    for key in keys {
        outbox.schedule_raw(&mut work, RawEvent::new(PAID, *key, "1"), options.clone()).await.unwrap();
    }
    T::commit(work).await;
    outbox.wake();
}

/// Waits for the reports of new workers.
async fn retire(admin: &Admin) {
    assert!(eventually("the retirement", async || admin.retire_type("mail", PAID).await.ok()).await);
}

async fn discard_each_state<T: User>(stage: &mut Stage<T>) {
    let (old, running) = stage.run([before()]).await;
    let admin = old.admin();
    pay(stage, &old, &["failed", "retrying"], ScheduleOptions::new()).await;
    until_count(&old, Status::Failed, 1).await;
    eventually("the retry", async || {
        (admin.count_backlog("mail").await.unwrap().retrying.value == 1).then_some(())
    })
    .await;
    until_reported(&admin).await;
    assert_eq!(admin.retire_type("mail", PAID).await.unwrap_err().class, ErrorClass::Refused);
    assert_eq!(admin.discard_type("mail", PAID, drop).await.unwrap_err().class, ErrorClass::Refused);
    running.shutdown().await;

    pay(stage, &old, &["later"], ScheduleOptions::new().after(HOUR)).await;
    let keys = ["failed", "retrying", "unroutable"];
    for number in 1..=3 {
        pay(stage, &old, &keys, ScheduleOptions::new()).await;
        stage.schedule(&old, &keys.map(|key| placed(key, number))).await;
    }
    // A shutdown waits only briefly for the report that tells of it.
    let has_left = async || admin.overview().await.unwrap().workers.iter().all(|of| !of.live).then_some(());
    eventually("no live worker", has_left).await;
    let published = admin.discard_type("mail", PAID, drop).await.unwrap();
    assert_eq!((published.retired, published.spared), (0, 12));

    let mail = Ledger::default();
    let (new, running) = stage.run([mail.keeper("mail")]).await;
    retire(&admin).await;
    assert!(!admin.retire_type("mail", PAID).await.unwrap());
    assert_eq!(admin.published_types("mail").await.unwrap(), ["order.placed"]);
    assert_eq!(admin.discard_type("books", PAID, drop).await.unwrap().retired, 0);
    assert_eq!(admin.count_type("mail", PAID).await.unwrap().retired, 12);
    let discarded = admin.discard_type("mail", "order.*", drop).await.unwrap();
    assert_eq!(discarded.retired, 12);
    until_empty(&new).await;
    assert_eq!(mail.steps(Step::Done).len(), 9);
    if stage.config.mode == Mode::Partitioned {
        assert_eq!(mail.assert_in_order(), 9);
    }
    assert_eq!(admin.counts().await.unwrap().stopped_lanes, []);
    running.shutdown().await;
}

pub(crate) async fn a_type_is_discarded_in_every_state<T: User>(stage: &mut Stage<T>) {
    discard_each_state(stage).await;
}

pub(crate) async fn a_type_is_discarded_in_claimed_mode<T: User>(stage: &mut Stage<T>) {
    stage.config.mode = Mode::Claimed;
    discard_each_state(stage).await;
}

/// The worker has the records in memory, and sets them aside while they are deleted.
pub(crate) async fn a_type_is_discarded_under_traffic<T: User>(stage: &mut Stage<T>) {
    let (mail, old) = (Ledger::default(), stage.outbox([before()]).await);
    old.publish_handlers().await.unwrap();
    let (new, running) = stage.run([mail.keeper("mail")]).await;
    let (admin, events) = (new.admin(), dealt(10, 12));
    retire(&admin).await;
    for events in events.chunks(10) {
        pay(stage, &old, &Vec::from_iter(events.iter().map(|event| &*event.key)), ScheduleOptions::new())
            .await;
        new.wake();
        let (discarded, ()) =
            tokio::join!(admin.discard_type("mail", PAID, drop), stage.schedule(&new, events));
        assert_eq!(discarded.unwrap().retired, 10);
    }
    until_empty(&new).await;
    assert_eq!(mail.assert_in_order(), 120);
    running.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_worker_that_may_take_the_type_prevents_its_retirement() {
    for (report, objection) in [
        ("", Some("has not reported")),
        (r#"{"handlers":{"mail":{"record_types":["order.paid"]}}}"#, Some("still takes order.paid for")),
        (r#"{"handlers":{"mail":{"record_types":["*"]}}}"#, Some("as part of *")),
        (
            r#"{"handlers":{"post":{"aliases":["mail"],"record_types":["order.*"]}}}"#,
            Some("as part of order.*"),
        ),
        (r#"{"handlers":{"mail":{"record_types":["order.placed"]},"books":{"record_types":["*"]}}}"#, None),
    ] {
        let stage = Stage::<MemoryTarget>::open().await.unwrap();
        let admin = stage.outbox([]).await.admin();
        admin.publish_handler("mail", &[PAID.to_owned()]).await.unwrap();
        let worker = NewInstance {
            id: InstanceId::generate(),
            name: "shop-7".into(),
            version: String::new(),
            fence_rows: 0,
        };
        stage.store().write_report(&worker, Mode::Claimed, report.to_owned()).await.unwrap();
        let error = admin.retire_type("mail", PAID).await.err().map(|error| error.to_string());
        match (objection, &error) {
            (Some(text), Some(error)) => assert!(error.contains(text) && error.contains("shop-7"), "{error}"),
            (None, None) => {}
            _ => panic!("{report}: {error:?}"),
        }
        assert_eq!(admin.published_types("mail").await.unwrap().is_empty(), error.is_none());
    }
}
