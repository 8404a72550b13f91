//! Two members of a group have open circuits, and records of one wait behind those of the other.

use std::{
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use keylane::{
    CircuitBreaker, Delivery, Handler, HandlerError, Outbox, OutboxEvent, Registration,
    memory::{Memory, MemoryPool},
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::ledger::{Ledger, Placed, Step, placed};

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "order.charged", key = "{key}")]
struct Charged {
    key: String,
}

#[derive(Default)]
struct Service {
    is_up: AtomicBool,
    calls: AtomicUsize,
}

struct Member<E>(Arc<Service>, PhantomData<fn() -> E>);

impl<E: OutboxEvent> Handler for Member<E> {
    type Event = E;

    async fn handle(&self, _: E, _: &Delivery) -> Result<(), HandlerError> {
        self.0.calls.fetch_add(1, Relaxed);
        if self.0.is_up.load(Relaxed) { Ok(()) } else { Err(HandlerError::new("connection refused")) }
    }
}

fn member<E: OutboxEvent>(id: &str, service: &Arc<Service>) -> Registration {
    Registration::typed(id, Member::<E>(Arc::clone(service), PhantomData)).group("orders")
}

async fn schedule<E: OutboxEvent>(outbox: &Outbox<Memory>, prefix: &str, keys: u32, event: fn(String) -> E) {
    let events = Vec::from_iter((0..keys).map(|number| event(format!("{prefix}-{number}"))));
    outbox.transaction(async |tx| outbox.schedule_all(tx, &events).await).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_member_recovers_while_the_other_stays_down() {
    let (mail, payments) = (Arc::default(), Arc::default());
    let handlers = [member::<Placed>("mail", &mail), member::<Charged>("payments", &payments)];
    let builder = Outbox::builder(MemoryPool::new()).circuit_breaker(CircuitBreaker::default());
    let outbox = builder.handlers(handlers).build().await.unwrap();
    let running = outbox.start().await.unwrap();
    schedule(&outbox, "mail", 10, |key| placed(&key, 1)).await;
    schedule(&outbox, "payments", 10, |key| Charged { key }).await;
    sleep(Duration::from_secs(5)).await;
    schedule(&outbox, "both", 200, |key| Charged { key }).await;
    schedule(&outbox, "both", 200, |key| placed(&key, 1)).await;

    // Long enough to probe each mail that can be called.
    sleep(Duration::from_secs(200)).await;
    let failed = mail.calls.swap(0, Relaxed);
    assert!(failed < 50, "probes keep their pace: {failed}");
    mail.is_up.store(true, Relaxed);
    sleep(Duration::from_secs(30)).await;
    assert_eq!(mail.calls.load(Relaxed), 10, "the other mails wait for their payments");
    running.shutdown().await;
}

/// How long the first good mail waits. The `oldest` of 60 are bad, and this `percent` of the others. Most searches for a
/// probe find a mail that waits behind its payment. `round` varies their places.
async fn wait_of_good_mails(round: u32, oldest: u32, percent: u32) -> Duration {
    let (ledger, payments) = (Ledger::default(), Arc::default());
    let mail = ledger.handler("mail", |event, _| match event.key.starts_with("bad") {
        true => Err(HandlerError::new("connection reset")),
        false => Ok(()),
    });
    let builder = Outbox::builder(MemoryPool::new()).circuit_breaker(CircuitBreaker::default());
    let handlers = [mail.group("orders").concurrency(1), member::<Charged>("payments", &payments)];
    let outbox = builder.handlers(handlers).build().await.unwrap();
    let running = outbox.start().await.unwrap();
    schedule(&outbox, "payments", 10, |key| Charged { key }).await;
    sleep(Duration::from_secs(5)).await;

    let mut dice = fastrand::Rng::with_seed(round.into());
    let mut kind = |number| if number >= oldest && dice.u32(..100) >= percent { "good" } else { "bad" };
    let mails =
        Vec::from_iter((0..60).map(|number| placed(&format!("{}-{round}-{number}", kind(number)), 1)));
    let both = || (0..1_000).map(|number| format!("both-{round}-{number}"));
    let all = outbox.transaction(async |tx| {
        outbox.schedule_all(tx, &mails).await?;
        outbox.schedule_all(tx, &Vec::from_iter(both().map(|key| Charged { key }))).await?;
        outbox.schedule_all(tx, &Vec::from_iter(both().map(|key| placed(&key, 1)))).await
    });
    all.await.unwrap();
    let began = Instant::now();
    while ledger.steps(Step::Done).is_empty() {
        assert!(began.elapsed() < Duration::from_secs(3_600));
        sleep(Duration::from_secs(1)).await;
    }
    running.shutdown().await;
    ledger.steps(Step::Done)[0].at - began
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn good_records_among_bad_ones_do_not_wait_for_searches_that_cannot_succeed() {
    let mut waits = Vec::new();
    for round in 0..9 {
        waits.push(wait_of_good_mails(round, 10, 50).await.as_secs());
    }
    waits.sort_unstable();
    assert!(waits[4] < 10, "{waits:?}");
}

#[tokio::test(start_paused = true)]
async fn good_records_behind_old_bad_ones_are_found() {
    let wait = wait_of_good_mails(0, 50, 0).await;
    assert!(wait < Duration::from_secs(10), "{wait:?}");
}
