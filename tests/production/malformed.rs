//! Rows and events that no handler can be given.

use keylane::{
    HandlerError, Mode, OutboxEvent, ScheduleError,
    admin::{Filter, Status},
    database::Database,
};
use serde::{Deserialize, Serialize};

use crate::{
    ids::number,
    ledger::{Ledger, placed},
    stage::{Stage, until_count, until_empty},
    target::{MemoryTarget, PostgresTarget, SqlTarget},
    user::User,
};

/// Columns with values that the database accepts and a record cannot have.
fn damages<T: SqlTarget>() -> Vec<(&'static str, &'static str)> {
    let mut damages = vec![("headers", r#"'{"tenant":"acme","version":2}'"#), ("attempts", "-1")];
    match T::Db::NAME {
        "SQLite" => damages.extend([
            ("event_id", "CAST('0198c0de-0000-7000-8000-000000000001' AS BLOB)"),
            ("record_type", "CAST(x'ff' AS TEXT)"),
            ("handler", "CAST(x'ff' AS TEXT)"),
        ]),
        "MySQL" => damages.push(("record_key", "x'ff'")),
        _ => {}
    }
    damages
}

pub(crate) async fn a_malformed_row_fails_alone_and_unchanged<T: User + SqlTarget>(stage: &mut Stage<T>) {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        stage.config.mode = mode;
        for (column, value) in damages::<T>() {
            let ledger = Ledger::default();
            let outbox = stage.outbox([ledger.keeper("books")]).await;
            stage.schedule(&outbox, &[placed("bad", 1)]).await;
            stage.execute(&format!("UPDATE {{outbox}}record SET {column} = {value}")).await;
            stage.schedule(&outbox, &[placed("bad", 2), placed("good", 1)]).await;
            let running = outbox.start().await.unwrap();
            until_count(&outbox, Status::Failed, 1).await;
            ledger.until(crate::ledger::Step::Done, Some("good"), 1).await;
            if mode == Mode::Partitioned && !["record_key", "handler"].contains(&column) {
                until_count(&outbox, Status::Held, 1).await;
                assert_eq!(outbox.admin().stopped_lanes(&Filter::all(), 0, 10).await.unwrap().len(), 1);
            }
            let failed = outbox.admin().failed(&Filter::all(), 0, 10).await.unwrap().remove(0);
            let error = failed.last_error.unwrap();
            assert!(error.contains(column) && !error.contains("acme"), "{error}");
            let unchanged = format!("SELECT count(*) FROM {{outbox}}record WHERE {column} = {value}");
            assert_eq!(number(stage, &unchanged).await, 1);

            assert!(outbox.admin().discard(failed.id).await.unwrap());
            until_empty(&outbox).await;
            assert_eq!(ledger.done_of("bad"), [2]);
            running.shutdown().await;
        }
    }
}

pub(crate) async fn a_malformed_row_waits_for_the_records_before_it<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    for (column, value) in
        damages::<T>().into_iter().filter(|(of, _)| !["record_key", "handler"].contains(of))
    {
        for first_fails in [false, true] {
            let ledger = Ledger::default();
            let handler = ledger.handler("books", move |event, delivery| {
                let fails = first_fails && (event.number, delivery.attempt) == (1, 1);
                if fails { Err(HandlerError::new("once")) } else { Ok(()) }
            });
            let outbox = stage.outbox([handler]).await;
            stage.schedule(&outbox, &[placed("bad", 1), placed("bad", 2)]).await;
            let second = number(stage, "SELECT max(id) FROM {outbox}record").await;
            stage
                .execute(&format!("UPDATE {{outbox}}record SET {column} = {value} WHERE id = {second}"))
                .await;
            stage.schedule(&outbox, &[placed("bad", 3)]).await;
            let running = outbox.start().await.unwrap();
            until_count(&outbox, Status::Failed, 1).await;
            assert_eq!(ledger.done_of("bad"), [1], "{column}");
            stage.schedule(&outbox, &[placed("bad", 4)]).await;
            until_count(&outbox, Status::Held, 2).await;

            assert!(outbox.admin().discard(second).await.unwrap());
            until_empty(&outbox).await;
            assert_eq!(ledger.done_of("bad"), [1, 3, 4], "{column}");
            running.shutdown().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn postgres_an_infinite_timestamp_stops_no_fetch() {
    let stage = Stage::<PostgresTarget>::open().await.unwrap();
    let ledger = Ledger::default();
    let outbox = stage.outbox([ledger.keeper("books")]).await;
    stage.schedule(&outbox, &[placed("never", 1), placed("expired", 1)]).await;
    stage.execute("UPDATE {outbox}record SET expires_at = 'infinity' WHERE id = 1").await;
    stage
        .execute("UPDATE {outbox}record SET expires_at = '-infinity', created_at = '-infinity' WHERE id = 2")
        .await;
    let running = outbox.start().await.unwrap();
    ledger.until_done(1).await;
    until_count(&outbox, Status::Failed, 1).await;
    assert_eq!(&*outbox.admin().failed(&Filter::all(), 0, 10).await.unwrap()[0].lane.key, "expired");
    running.shutdown().await;
    stage.erase().await;
}

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "order.placed", key = "order-{id}")]
struct Weighed {
    id: u32,
    note: Option<String>,
    weights: Vec<f64>,
}

#[tokio::test]
async fn a_float_that_json_cannot_hold_is_refused() {
    let stage = Stage::<MemoryTarget>::open().await.unwrap();
    let outbox = stage.outbox([Ledger::default().keeper("books")]).await;
    let mut tx = stage.pool.begin().await.unwrap();
    let event = |weight| Weighed { id: 1, note: None, weights: vec![weight] };
    outbox.schedule(&mut tx, &event(1.5)).await.unwrap();
    for weight in [f64::NAN, f64::INFINITY] {
        let error = outbox.schedule(&mut tx, &event(weight)).await.unwrap_err();
        assert!(
            matches!(error, ScheduleError::Encode { .. }) && format!("{error:?}").contains("NaN"),
            "{error:?}"
        );
    }
}
