//! Large payloads: fetches and inserts are bounded by bytes.

use keylane::{Mode, OutboxEvent, ScheduleOptions, Signal};
use serde::{Deserialize, Serialize};

use crate::{
    ledger::{Ledger, dealt},
    stage::{Stage, until_empty},
    user::User,
};

/// A [`Placed`](crate::ledger::Placed) with ballast.
#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "order.placed", key = "{key}")]
struct Large {
    key: String,
    number: u32,
    ballast: String,
}

fn large(key: &str, number: u32) -> Large {
    Large { key: key.to_owned(), number, ballast: "x".repeat(140_000) }
}

/// 128 of these exceed MariaDB's packet limit; seven fit in the worker's memory.
async fn deliver<T: User>(stage: &Stage<T>, mode: Mode) -> Ledger {
    let (mut config, ledger) = (stage.config.clone(), Ledger::default());
    config.mode = mode;
    config.delivery.max_in_flight_bytes = 1 << 20;
    let outbox = stage.builder().await.config(config).handler(ledger.keeper("h")).build().await.unwrap();
    let mut work = T::begin(&stage.pool).await;
    let events = Vec::from_iter((0..128).map(|at| large(&format!("key-{}", at % 4), at / 4 + 1)));
    outbox.schedule_all(&mut work, &events).await.unwrap();
    for at in 0..20 {
        let due = std::time::Duration::from_millis(1);
        outbox.schedule_after(&mut work, &large(&format!("due-{at}"), 1), due).await.unwrap();
    }
    T::commit(work).await;
    let running = outbox.start().await.unwrap();
    // On a busy machine the whole takes longer than one wait may.
    for done in (0..148).step_by(20) {
        ledger.until_done(done).await;
    }
    until_empty(&outbox).await;
    running.shutdown().await;
    let fetched = stage.signals.picked(|signal| match signal {
        Signal::Fetched { records, .. } => Some(*records),
        _ => None,
    });
    assert!(fetched.iter().max().is_some_and(|most| *most <= 10), "{fetched:?}");
    ledger
}

pub(crate) async fn fetches_and_inserts_are_bounded_by_bytes<T: User>(stage: &Stage<T>) {
    assert_eq!(deliver(stage, Mode::Partitioned).await.assert_in_order(), 148);
}

pub(crate) async fn claims_are_bounded_by_bytes<T: User>(stage: &Stage<T>) {
    assert_eq!(deliver(stage, Mode::Claimed).await.steps(crate::ledger::Step::Done).len(), 148);
}

pub(crate) async fn headers_count_toward_the_byte_limit<T: User>(stage: &Stage<T>) {
    let one_large = ScheduleOptions::new().header("ballast", "x".repeat(8_000));
    let many_tiny =
        (0..50).fold(ScheduleOptions::new(), |options, name| options.header(format!("h{name}"), "x"));
    let cases = [Mode::Partitioned, Mode::Claimed].map(|mode| [(mode, &one_large), (mode, &many_tiny)]);
    for (mode, options) in cases.concat() {
        let mut config = stage.config.clone();
        config.mode = mode;
        config.delivery.max_in_flight_bytes = 64_000;
        let builder = stage.builder().await.config(config);
        let outbox = builder.handler(Ledger::default().keeper("h")).build().await.unwrap();
        let (events, options) = (dealt(40, 1), options.clone());
        outbox.transaction(async |tx| outbox.schedule_all_with(tx, &events, options).await).await.unwrap();
        let running = outbox.start().await.unwrap();
        until_empty(&outbox).await;
        running.shutdown().await;
        let fetched = stage.signals.picked(|signal| match signal {
            Signal::Fetched { records, .. } => Some(*records),
            _ => None,
        });
        assert!(fetched.iter().max().is_some_and(|most| *most <= 10), "{mode:?}: {fetched:?}");
    }
}
