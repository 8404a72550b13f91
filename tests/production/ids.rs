//! Record ids that are given out a second time.

use std::{sync::Arc, time::Duration};

use keylane::{
    Completed, Delivery, HandlerError, Mode, Registration, RetryPolicy, TransactionalHandler,
    admin::{Filter, InstanceId, Status},
    database::Database,
    partition::Partition,
};
use tokio::sync::Notify;

use crate::{
    ledger::{Ledger, Placed, Step, placed, run_of, typed},
    stage::{Stage, until_count, until_empty},
    target::SqlTarget,
    user::{User, qualifier},
};

async fn truncate<T: SqlTarget>(stage: &Stage<T>) {
    let sql = match T::Db::NAME {
        "PostgreSQL" => "TRUNCATE {outbox}record RESTART IDENTITY",
        "MySQL" => "TRUNCATE {outbox}record",
        _ => "DELETE FROM {outbox}record; DELETE FROM sqlite_sequence",
    };
    stage.execute(sql).await;
}

pub(crate) async fn number<T: SqlTarget>(stage: &Stage<T>, sql: &str) -> i64 {
    let sql = sql.replace("{outbox}", &qualifier(&stage.tables));
    T::number(&mut T::connection(&stage.pool).await, sql).await
}

pub(crate) async fn a_dead_letter_with_a_reused_id_is_kept<T: User + SqlTarget>(stage: &mut Stage<T>) {
    let handler = Ledger::default().handler("books", |_, _| Err(HandlerError::permanent("refused")));
    let (outbox, running) = stage.run([handler.dead_letter_table()]).await;
    for key in ["first", "second", "third"] {
        stage.schedule(&outbox, &[placed(key, 1)]).await;
        until_empty(&outbox).await;
        truncate(stage).await;
    }
    let letters = outbox.admin().dead_letters(&Filter::all(), 0, 10).await.unwrap();
    let keys: Vec<&str> = letters.iter().map(|letter| &*letter.lane.key).collect();
    assert_eq!(keys, ["first", "second", "third"]);
    running.shutdown().await;
}

pub(crate) struct Succeeds;

impl<DB: Database> TransactionalHandler<DB> for Succeeds {
    type Event = Placed;

    async fn handle(&self, _: Placed, _: &mut DB::Connection, _: &Delivery) -> Result<(), HandlerError> {
        Ok(())
    }
}

pub(crate) async fn an_archived_record_with_a_reused_id_is_kept<T: User + SqlTarget>(stage: &mut Stage<T>) {
    stage.config.retention.completed = Completed::Archive;
    for mode in [Mode::Partitioned, Mode::Partitioned, Mode::Claimed] {
        stage.config.mode = mode;
        let transactional = Registration::transactional::<T::Db, _>("ledger", Succeeds);
        let (outbox, running) = stage.run([Ledger::default().keeper("books"), transactional]).await;
        stage.schedule(&outbox, &run_of("order-1", 2)).await;
        until_empty(&outbox).await;
        running.shutdown().await;
        truncate(stage).await;
    }
    assert_eq!(number(stage, "SELECT count(*) FROM {outbox}archive").await, 12);
}

/// A handler whose call for the key `old` waits at the gate, and then fails or succeeds.
fn gated(ledger: &Ledger, gate: &Arc<Notify>, fails: bool) -> Registration {
    let (ledger, gate) = (ledger.clone(), Arc::clone(gate));
    typed("books", move |event, delivery| {
        let (ledger, gate) = (ledger.clone(), Arc::clone(&gate));
        async move {
            ledger.push(Step::Began, &event, &delivery);
            if event.key == "old" {
                gate.notified().await;
            }
            ledger.push(Step::Done, &event, &delivery);
            if fails { Err(HandlerError::permanent("refused")) } else { Ok(()) }
        }
    })
}

pub(crate) async fn a_truncate_during_a_call_loses_nothing<T: User + SqlTarget>(stage: &mut Stage<T>) {
    let (ledger, gate) = (Ledger::default(), Arc::default());
    let (outbox, running) = stage.run([gated(&ledger, &gate, false)]).await;
    stage.schedule(&outbox, &[placed("old", 1)]).await;
    ledger.until(Step::Began, None, 1).await;
    truncate(stage).await;
    stage.schedule(&outbox, &run_of("new", 3)).await;
    ledger.until_done(2).await;
    gate.notify_one();
    until_empty(&outbox).await;
    assert_eq!(ledger.done_of("new"), [1, 2, 3]);
    running.shutdown().await;
}

/// The row becomes another event under the same id, attempt count and claim.
pub(crate) async fn an_outcome_never_applies_to_another_event<T: User + SqlTarget>(stage: &mut Stage<T>) {
    let literal = if T::Db::NAME == "PostgreSQL" { "" } else { "x" };
    let replace = format!(
        "UPDATE {{outbox}}record SET event_id = {literal}'{}', status = 4, next_attempt_at = NULL",
        "7".repeat(32)
    );
    for mode in [Mode::Partitioned, Mode::Claimed] {
        stage.config.mode = mode;
        for (fails, dead_letters) in [(false, false), (true, false), (true, true)] {
            let (ledger, gate) = (Ledger::default(), Arc::default());
            let handler = gated(&ledger, &gate, fails);
            let handler = if dead_letters { handler.dead_letter_table() } else { handler };
            let (outbox, running) = stage.run([handler]).await;
            stage.schedule(&outbox, &[placed("old", 1)]).await;
            ledger.until(Step::Began, None, 1).await;
            stage.execute(&replace).await;
            gate.notify_one();
            assert!(running.shutdown().await.graceful);
            let untouched = stage.execute("DELETE FROM {outbox}record WHERE status = 4 AND attempts = 0");
            assert_eq!(untouched.await, 1, "{mode:?}, {fails}, {dead_letters}");
            assert_eq!(number(stage, "SELECT count(*) FROM {outbox}dead_letter").await, 0);
        }
    }
}

pub(crate) async fn a_lane_of_a_truncated_record_is_released<T: User + SqlTarget>(stage: &mut Stage<T>) {
    stage.config.retry = RetryPolicy::fixed(Duration::from_secs(3600)).max_delay(Duration::from_secs(3600));
    let ledger = Ledger::default();
    let first_fails = |event: &Placed, _: &Delivery| match event.number {
        1 => Err(HandlerError::new("refused")),
        _ => Ok(()),
    };
    let (outbox, running) = stage.run([ledger.handler("books", first_fails)]).await;
    stage.schedule(&outbox, &[placed("old", 1)]).await;
    until_count(&outbox, Status::Delayed, 1).await;
    truncate(stage).await;
    // This record stops its own lane under the id that the lane of `old` still names.
    stage.schedule(&outbox, &[placed("new", 1)]).await;
    until_count(&outbox, Status::Delayed, 1).await;
    stage.schedule(&outbox, &[placed("new", 2), placed("old", 2)]).await;
    ledger.until(Step::Done, Some("old"), 1).await;
    until_count(&outbox, Status::Held, 1).await;
    assert!(ledger.done_of("new").is_empty());

    stage.execute("DELETE FROM {outbox}record WHERE status = 4").await;
    ledger.until(Step::Done, Some("new"), 1).await;
    running.shutdown().await;
}

pub(crate) async fn a_reused_id_inherits_no_crashes<T: User + SqlTarget>(stage: &mut Stage<T>) {
    let ledger = Ledger::default();
    let outbox = stage.outbox([ledger.keeper("books")]).await;
    stage.schedule(&outbox, &[placed("order-1", 1)]).await;
    stage.store().track_call(InstanceId::generate(), Partition::of("order-1"), 1).await.unwrap();
    stage.execute("UPDATE {outbox}start SET crashes = 9, instance_id = NULL").await;
    truncate(stage).await;
    tokio::time::sleep(2 * T::CLOCK_STEP).await;
    stage.schedule(&outbox, &[placed("order-1", 2)]).await;
    let running = outbox.start().await.unwrap();
    until_empty(&outbox).await;
    assert_eq!(ledger.done_of("order-1"), [2]);
    running.shutdown().await;
}
