//! Delayed events of one key keep their order, whichever way they are fetched.

use std::time::Duration;

use keylane::{
    CircuitBreaker, HandlerError, Outbox, RawEvent, RecordTypes, Registration, ScheduleOptions, Signal,
    handler::Rate,
};

use crate::{
    ledger::{Ledger, Placed, Step, dealt, placed, run_of},
    stage::Stage,
    user::User,
};

const SOON: Duration = Duration::from_millis(1);

async fn schedule_soon<T: User>(stage: &Stage<T>, outbox: &Outbox<T::Db>, events: &[Placed]) {
    let mut work = T::begin(&stage.pool).await;
    for event in events {
        outbox.schedule_after(&mut work, event, SOON).await.unwrap();
    }
    tokio::time::sleep(2 * SOON).await;
    T::commit(work).await;
    outbox.wake();
}

pub(crate) async fn a_probe_is_the_first_due_event_of_its_key<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let handler = ledger.handler("mailer", |event, _| {
        if event.key == "sound" { Ok(()) } else { Err(HandlerError::new("status 500")) }
    });
    let (outbox, running) = stage.run([handler.circuit_breaker(CircuitBreaker::default().keys(2))]).await;
    stage.schedule(&outbox, &dealt(2, 1)).await;
    stage
        .signals
        .first("the circuit to open", |it| matches!(it, Signal::CircuitOpened { .. }).then_some(()))
        .await;
    schedule_soon(stage, &outbox, &run_of("sound", 2)).await;
    ledger.until_done(2).await;
    running.shutdown().await;
    assert_eq!(ledger.done_of("sound"), [1, 2]);
}

/// Takes the records of the type `mail`.
struct Mailer(Ledger);

impl keylane::GenericHandler for Mailer {
    async fn handle(&self, record: &keylane::Record) -> Result<(), HandlerError> {
        self.0.push(Step::Done, &placed(&record.delivery.key, 1), &record.delivery);
        Ok(())
    }
}

/// Each key has a delayed mail and then a delayed order, behind more mails than fit into memory.
pub(crate) async fn due_events_keep_their_order_beside_a_throttled_member<T: User>(stage: &Stage<T>) {
    const BACKLOG: usize = 150;
    const KEYS: usize = 20;
    let (mut config, ledger) = (stage.config.clone(), Ledger::default());
    (config.delivery.batch_size, config.delivery.max_in_flight) = (16, 64);
    let mailer = Registration::generic("mailer", RecordTypes::types(["mail"]), Mailer(ledger.clone()));
    let members = [mailer.rate(Rate::per_second(50)), ledger.keeper("books")];
    let outbox =
        stage.builder().await.config(config).handlers(members).group_handlers("all").build().await.unwrap();
    let mut work = T::begin(&stage.pool).await;
    for number in 0..BACKLOG {
        let mail = RawEvent::new("mail", format!("reader-{number}"), "{}");
        outbox.schedule_raw(&mut work, mail, ScheduleOptions::new()).await.unwrap();
    }
    T::commit(work).await;
    let running = outbox.start().await.unwrap();
    ledger.until_done(10).await;
    let mut work = T::begin(&stage.pool).await;
    for key in (0..KEYS).map(|number| format!("key-{number}")) {
        let mail = RawEvent::new("mail", key.as_str(), "{}");
        outbox.schedule_raw(&mut work, mail, ScheduleOptions::new().after(SOON)).await.unwrap();
        outbox.schedule_after(&mut work, &placed(&key, 2), SOON).await.unwrap();
    }
    T::commit(work).await;
    ledger.until_done(BACKLOG + 2 * KEYS).await;
    running.shutdown().await;
    for number in 0..KEYS {
        assert_eq!(ledger.done_of(&format!("key-{number}")), [1, 2], "key-{number}");
    }
}
