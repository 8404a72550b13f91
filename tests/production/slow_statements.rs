//! A plan that has become slow is replaced, and housekeeping that times out does not stop delivery.

use std::time::Duration;

use keylane::{
    Delivery, HandlerError, Outbox, Registration, Signal, TransactionalHandler, database::Database,
};
use sqlx::{PgConnection, Postgres, postgres::PgPoolOptions};

use crate::{
    ledger::{Ledger, Placed, placed},
    recorder::eventually,
    stage::{Stage, until_empty},
    target::{PostgresTarget, SqlTarget},
    user::{User, qualifier},
};

struct Nothing;

impl TransactionalHandler<Postgres> for Nothing {
    type Event = Placed;

    async fn handle(&self, _: Placed, _: &mut PgConnection, _: &Delivery) -> Result<(), HandlerError> {
        Ok(())
    }
}

/// The completion is prepared on the user's connection, where the planner prefers to scan a small table.
pub(crate) async fn a_completion_planned_on_an_empty_table_is_planned_again(
    stage: &mut Stage<PostgresTarget>,
) {
    const BACKLOG: i64 = 20_000;
    let (mut conn, table) =
        (PostgresTarget::connection(&stage.pool).await, qualifier(&stage.tables) + "record");
    stage.execute("ALTER TABLE {outbox}record SET (autovacuum_enabled = off)").await;
    PostgresTarget::execute(&mut conn, format!("VACUUM ANALYZE {table}")).await.unwrap();
    stage.config.delivery.transactional_concurrency = 1;
    let pool =
        PgPoolOptions::new().max_connections(2).connect_lazy_with((*stage.pool.connect_options()).clone());
    let builder = Outbox::builder(pool.clone()).config(stage.config.clone());
    let outbox = builder.handler(Registration::transactional("books", Nothing)).build().await.unwrap();
    let (running, events) = (outbox.start().await.unwrap(), Vec::from_iter((0..20).map(|n| placed("a", n))));
    stage.schedule(&outbox, &events).await;
    until_empty(&outbox).await;

    let reminders = format!(
        "INSERT INTO {table} (event_id, partition_no, record_key, handler, record_type, payload, status, next_attempt_at) \
         SELECT gen_random_uuid(), 0, 'k', 'books', 't', '1', 4, '2100-01-01' FROM generate_series(1, {BACKLOG})"
    );
    stage.execute(&reminders).await;
    stage.schedule(&outbox, &events).await;
    // A session reports its counters a few seconds after its last transaction.
    let scanned = format!(
        "SELECT seq_tup_read FROM pg_stat_user_tables WHERE relid = '{table}'::regclass AND n_tup_del = 40"
    );
    let read = async || PostgresTarget::numbers(&mut conn, scanned.clone()).await.unwrap().pop();
    let scanned = eventually("all completions", read).await;
    assert!(scanned < 4 * BACKLOG, "{scanned} rows were scanned");
    running.shutdown().await;
}

pub(crate) async fn housekeeping_that_times_out_does_not_stop_delivery<T: SqlTarget + User>(
    stage: &mut Stage<T>,
) {
    stage.config.database.call_timeout = Duration::from_secs(2);
    stage.config.monitoring.sample_interval = Duration::from_secs(1);
    let ledger = Ledger::default();
    let (outbox, running) = stage.run([ledger.keeper("mail")]).await;
    stage.schedule(&outbox, &[placed("a", 0)]).await;
    ledger.until_done(1).await;

    // The search for orphans reads the one table, and the census the other.
    let lock = match T::Db::NAME {
        "PostgreSQL" => "BEGIN; LOCK {outbox}start, {outbox}dead_letter",
        _ => "LOCK TABLES {outbox}start WRITE, {outbox}dead_letter WRITE",
    };
    let mut holder = T::connection(&stage.pool).await;
    T::execute(&mut holder, lock.replace("{outbox}", &qualifier(&stage.tables))).await.unwrap();
    for (done, name) in [(2, "census"), (3, "release orphaned lanes")] {
        let has_failed =
            |signal: &Signal| matches!(signal, Signal::StoreFailed { call, .. } if *call == name);
        stage.signals.at_least(1, name, has_failed).await;
        stage.schedule(&outbox, &[placed("a", 1)]).await;
        ledger.until_done(done).await;
    }
    drop(holder);
    running.shutdown().await;
}
