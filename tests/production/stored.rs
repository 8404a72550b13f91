//! Data stored by released versions opens whole. The rows are in `tests/golden`, with checksums of the
//! released migrations that create their tables.

use std::time::Duration;

use keylane::{
    Outbox, ScheduleOptions,
    admin::{Filter, Stage as State, StallCause, Status},
    database::Database,
    testing::{run_until_idle, scheduled},
};

use crate::{
    ledger::{Ledger, Placed, Step, placed},
    stage::Stage,
    target::SqlTarget,
    user::qualifier,
};

const SCHEMA_2: &str = include_str!("../golden/schema-2.sql");
const SCHEMA_5: &str = include_str!("../golden/schema-5.sql");
const SCHEMA_6: &str = include_str!("../golden/schema-6.sql");
const SCHEMA_7: &str = include_str!("../golden/schema-7.sql");
const SCHEMA_8: &str = include_str!("../golden/schema-8.sql");
const SCHEMA_9: &str = include_str!("../golden/schema-9.sql");
const SCHEMA_10: &str = include_str!("../golden/schema-10.sql");
const SCHEMA_11: &str = include_str!("../golden/schema-11.sql");
const SCHEMA_12: &str = include_str!("../golden/schema-12.sql");
const STATES: &str = include_str!("../golden/states.sql");

pub(crate) async fn data_of_schema_2_opens_whole<T: SqlTarget>(stage: &mut Stage<T>) {
    let (outbox, ledger) = upgraded(stage, 2, SCHEMA_2).await;
    assert_rows_of_schema_2(stage, &outbox, &ledger).await;
}

pub(crate) async fn data_of_schema_5_opens_whole<T: SqlTarget>(stage: &mut Stage<T>) {
    let (outbox, ledger) = upgraded(stage, 5, &[SCHEMA_2, SCHEMA_5].concat()).await;
    let cancelled = outbox.transaction(async |tx| outbox.cancel_dedup_key(tx, "user-456", "reminder").await);
    assert_eq!(cancelled.await.unwrap(), 1);
    assert!(outbox.admin().retry_dead_letter(101).await.unwrap());
    assert_rows_of_schema_2(stage, &outbox, &ledger).await;
    assert_eq!((ledger.done_of("order-123"), ledger.done_of("customer-42")), (vec![7], vec![101]));
}

pub(crate) async fn data_of_schema_6_opens_whole<T: SqlTarget>(stage: &mut Stage<T>) {
    let (outbox, ledger) = upgraded(stage, 6, &[SCHEMA_2, SCHEMA_5, SCHEMA_6].concat()).await;
    let admin = outbox.admin();
    assert!(admin.retire_handler("letters").await.unwrap());
    let handlers = admin.overview().await.unwrap().handlers;
    let states =
        Vec::from_iter(handlers.iter().map(|of| (of.id.as_str(), of.paused, of.record_types.concat())));
    let [placed, shipped] = ["order.placed", "order.shipped"].map(str::to_owned);
    assert_eq!(states[states.len() - 2..], [("mail", true, placed), ("post", false, shipped)]);
    let calls = handlers[handlers.len() - 2].activity;
    assert_eq!((calls.delivered, calls.errors, calls.max), (3, 1, Some(Duration::from_millis(5))));
    let tracked = "UPDATE {outbox}start SET crashes = crashes WHERE crashes = 1 AND tracked_at IS NOT NULL";
    assert_eq!(stage.execute(tracked).await, 1);

    assert!(admin.resume_handler("mail").await.unwrap() && admin.retire_handler("post").await.unwrap());
    let cancelled = outbox.transaction(async |tx| outbox.cancel_dedup_key(tx, "user-456", "reminder").await);
    assert_eq!(cancelled.await.unwrap(), 1);
    assert_rows_of_schema_2(stage, &outbox, &ledger).await;
}

pub(crate) async fn data_of_schema_7_opens_whole<T: SqlTarget>(stage: &mut Stage<T>) {
    let (outbox, ledger) = upgraded(stage, 7, &[SCHEMA_2, SCHEMA_5, SCHEMA_6, SCHEMA_7].concat()).await;
    let admin = outbox.admin();
    let raw = admin.record(9).await.unwrap().unwrap();
    let content = (raw.record.content_type.as_str(), raw.record.payload.as_slice());
    assert_eq!((raw.status, content), (Status::Delayed, ("text/csv; header=absent", "7;\"ä\"".as_bytes())));
    let stalls = admin.overview().await.unwrap().stalls;
    let outage = stalls.iter().find(|stall| stall.handler == "sms").unwrap();
    assert_eq!((outage.cause, outage.last_error.as_deref()), (StallCause::CircuitOpen, Some("status 500")));

    assert_eq!(stage.execute("DELETE FROM {outbox}instance WHERE name = 'shop-2'").await, 1);
    assert!(admin.retire_handler("letters").await.unwrap() && admin.retire_handler("post").await.unwrap());
    assert!(admin.resume_handler("mail").await.unwrap());
    for (key, dedup_key) in [("A", "invoice-7"), ("user-456", "reminder")] {
        let cancelled = outbox.transaction(async |tx| outbox.cancel_dedup_key(tx, key, dedup_key).await);
        assert_eq!(cancelled.await.unwrap(), 1);
    }
    assert_rows_of_schema_2(stage, &outbox, &ledger).await;
}

pub(crate) async fn data_of_schema_8_opens_whole<T: SqlTarget>(stage: &mut Stage<T>) {
    let (outbox, ledger) = upgraded(stage, 8, &[SCHEMA_2, SCHEMA_8].concat()).await;
    let skipped = outbox.admin().explain_event(uuid::Uuid::from_u128(0x103)).await.unwrap().items;
    assert_eq!(skipped[0].reason.as_str(), "skipped");
    let requests = serde_json::to_value(stage.store().requests().await.unwrap()).unwrap();
    assert_eq!((&requests["retries"], &requests["releases"]["118"]), (&3.into(), &1.into()));
    let waiting = "UPDATE {outbox}record SET attempts = attempts WHERE id = 2 AND waiting_since IS NOT NULL";
    assert_eq!(stage.execute(waiting).await, 1);
    assert_eq!(stage.execute("DELETE FROM {outbox}archive WHERE id = 102 AND undelivered = 1").await, 1);
    assert_rows_of_schema_2(stage, &outbox, &ledger).await;
}

pub(crate) async fn data_of_schema_9_opens_whole<T: SqlTarget>(stage: &mut Stage<T>) {
    let (outbox, ledger) = upgraded(stage, 9, &[SCHEMA_2, SCHEMA_9].concat()).await;
    let failing = stage.store().failing_for(&[1, 2]).await.unwrap();
    assert!(failing.len() == 1 && failing[&2] > Duration::from_secs(86_400), "{failing:?}");
    assert_eq!(outbox.admin().erase_key("customer-42", false).await.unwrap().dedup_keys, 1);
    let shared = "UPDATE {outbox}dedup SET shared_by = shared_by WHERE dedup_key = 'newsletter'";
    for (key, left) in [("order-123", 1), ("user-456", 0)] {
        let cancelled = outbox.transaction(async |tx| outbox.cancel_dedup_key(tx, key, "newsletter").await);
        assert_eq!((cancelled.await.unwrap(), stage.execute(shared).await), (1, left));
    }
    assert_rows_of_schema_2(stage, &outbox, &ledger).await;
}

pub(crate) async fn data_of_schema_10_opens_whole<T: SqlTarget>(stage: &mut Stage<T>) {
    let (outbox, ledger) = upgraded(stage, 10, &[SCHEMA_2, SCHEMA_10].concat()).await;
    let (event, once) = (placed("order-123", 13), ScheduleOptions::new().dedup_key("order-123-placed"));
    let again = outbox.transaction(async |tx| outbox.schedule_with(tx, &event, once).await);
    assert!(again.await.unwrap().duplicate);
    assert_rows_of_schema_2(stage, &outbox, &ledger).await;
    assert_eq!(ledger.done_of("order-123"), [12]);
}

pub(crate) async fn data_of_schema_11_opens_whole<T: SqlTarget>(stage: &mut Stage<T>) {
    let (outbox, ledger) = upgraded(stage, 11, &[SCHEMA_2, SCHEMA_11].concat()).await;
    let hours = |hours: u64| std::time::UNIX_EPOCH + Duration::from_secs(1_577_836_800 + hours * 3_600);
    let stored = stage.store().schedules().await.unwrap().progress;
    let times = Vec::from_iter(stored.values().map(|of| (of.created, of.last, of.next)));
    assert_eq!(times, [(hours(0), None, hours(1)), (hours(0), Some(hours(1)), hours(2))]);
    let yearly = keylane::handler::Rate::new(1, Duration::from_secs(365 * 86_400));
    let ends_in = stage.store().reserve_rate("payments", yearly, 0).await.unwrap();
    assert!(ends_in > 86_400_000_000, "{ends_in}");
    assert_rows_of_schema_2(stage, &outbox, &ledger).await;
}

pub(crate) async fn data_of_schema_12_opens_whole<T: SqlTarget>(stage: &mut Stage<T>) {
    let (outbox, ledger) = upgraded(stage, 12, &[SCHEMA_2, SCHEMA_12].concat()).await;
    let history = outbox.admin().history("A", None, 1).await.unwrap();
    let record = &history.events[0].records[0];
    assert_eq!((record.id, record.attempts, record.last_error.as_deref()), (104, 2, Some("returned 503 ä")));
    assert_rows_of_schema_2(stage, &outbox, &ledger).await;
}

pub(crate) async fn counts_lists_and_details_agree_on_each_stored_state<T: SqlTarget>(stage: &mut Stage<T>) {
    let admin = upgraded(stage, 8, STATES).await.0.admin();
    let all = admin.overview().await.unwrap().backlog;
    let counts =
        [all.pending, all.retrying, all.scheduled, all.claimed, all.held, all.failed].map(|it| it.value);
    assert_eq!(counts, [4, 2, 1, 2, 2, 1]);
    for (state, count) in State::ALL.into_iter().zip(counts) {
        let listed = admin.records(state, &Filter::all(), 0, 20).await.unwrap().items;
        assert_eq!(listed.len() as u64, count, "{state:?}");
        for record in listed {
            assert_eq!(record.record_type.replace("unroutable", "held"), state.as_str());
            assert_eq!(admin.record(record.id).await.unwrap().unwrap().state(), record.record_type);
        }
    }
}

pub(crate) async fn a_waiting_migration_does_not_block_sql_producers<T: SqlTarget>(stage: &mut Stage<T>) {
    let route = "INSERT INTO {outbox}handler (record_type, handler) VALUES ('order.placed', 'mail')";
    downgrade(stage, 5, route).await;
    let outbox = stage.outbox([]).await;
    let (verb, limit) = match T::Db::NAME {
        "PostgreSQL" => ("SELECT", "lock_timeout = '10s'"),
        _ => ("CALL", "lock_wait_timeout = 10"),
    };
    let call = format!(
        "SET {limit}; BEGIN; {verb} {}schedule('order.placed', 'a', '{{}}', NULL, {})",
        qualifier(&stage.tables),
        if verb == "CALL" { "NULL" } else { "gen_random_uuid()" }
    );
    let (mut open, mut other) = (T::connection(&stage.pool).await, T::connection(&stage.pool).await);
    T::execute(&mut open, call.clone()).await.unwrap();
    let business = async {
        for _ in 0..10 {
            tokio::time::sleep(Duration::from_millis(300)).await;
            T::execute(&mut other, format!("{call}; COMMIT")).await.unwrap();
        }
        T::execute(&mut open, "COMMIT".to_owned()).await.unwrap();
    };
    let (migrated, ()) = tokio::join!(outbox.migrate(), business);
    migrated.unwrap();
    outbox.check().await.unwrap();
    assert_eq!(outbox.admin().counts().await.unwrap().of(Status::Pending), 11);
}

/// Replaces the stage by tables of this version with these rows, and migrates them.
async fn upgraded<T: SqlTarget>(stage: &mut Stage<T>, version: i64, rows: &str) -> (Outbox<T::Db>, Ledger) {
    downgrade(stage, version, rows).await;
    let ledger = Ledger::default();
    let outbox = stage.outbox([ledger.keeper("mail")]).await;
    outbox.migrate().await.unwrap();
    (outbox, ledger)
}

pub(crate) async fn downgrade<T: SqlTarget>(stage: &mut Stage<T>, version: i64, rows: &str) {
    std::mem::replace(stage, Stage::bare().await.unwrap()).erase().await;
    if let Some(schema) = stage.tables.schema() {
        stage.execute(&format!("CREATE SCHEMA {schema}")).await;
    }
    let (whole, next) = (stage.store().script(0), format!("-- {:04}_", version + 1));
    let script = whole.split(&next).next().unwrap();
    let script =
        script.replace("\nDELIMITER //", "").replace("\nEND//", "\nEND;").replace("\nDELIMITER ;", "");
    T::execute(&mut T::connection(&stage.pool).await, script).await.unwrap();
    let values = match T::Db::NAME {
        "PostgreSQL" => ["", "bytea", "'2020-01-01'", "'2100-01-01'"],
        "SQLite" => ["x", "BLOB", "1577836800000000", "4102444800000000"],
        _ => ["x", "BINARY", "'2020-01-01'", "'2100-01-01'"],
    };
    let tokens = ["{uuid}", "{bytes}", "{past}", "{future}"].into_iter().zip(values);
    stage.execute(&tokens.fold(rows.to_owned(), |rows, (token, value)| rows.replace(token, value))).await;
}

async fn assert_rows_of_schema_2<T: SqlTarget>(stage: &Stage<T>, outbox: &Outbox<T::Db>, ledger: &Ledger) {
    run_until_idle(outbox).await.unwrap();
    let done = ledger.steps(Step::Done);
    let delivery = |number| &done.iter().find(|entry| entry.event.number == number).unwrap().delivery;
    assert!(done.iter().all(|entry| entry.delivery.event_id.as_u128() == u128::from(entry.event.number)));
    assert_eq!((ledger.done_of("ä"), delivery(1).headers["tenant"].as_str()), (vec![1], "é"));
    assert_eq!((ledger.done_of("order-1"), delivery(2).attempt), (vec![2, 3], 2));
    assert!(ledger.done_of("order-2").is_empty(), "the key is still blocked");

    let failed = outbox.admin().failed(&Filter::default(), 0, 10).await.unwrap();
    assert_eq!((failed.len(), failed[0].last_error.as_deref()), (1, Some("declined")));
    assert!(outbox.admin().retry(failed[0].id).await.unwrap());
    run_until_idle(outbox).await.unwrap();
    assert_eq!(ledger.done_of("order-2"), [4, 5]);

    let once = ScheduleOptions::new().dedup_key("once");
    let again = outbox.transaction(async |tx| outbox.schedule_with(tx, &placed("a", 9), once).await);
    assert!(again.await.unwrap().duplicate);
    assert_eq!(scheduled::<Placed>(outbox).await.unwrap(), [placed("a", 6)]);
    assert_eq!(stage.execute("DELETE FROM {outbox}archive WHERE id = 100").await, 1);
}
