//! A service's pool behind a pooler that sends a `SELECT` outside a transaction to a standby.
//!
//! Functions that hide those of the catalog stand for the standby and for a crash, because other tests share this server.

use std::marker::PhantomData;

use keylane::{Outbox, Registration, RetryPolicy, admin::Status};
use sqlx::{PgPool, Postgres};

use crate::{
    demoted::Run,
    ledger::placed,
    stage::{Stage, until_count, until_empty},
    target::PostgresTarget,
};

async fn outbox(stage: &mut Stage<PostgresTarget>, statement: &str) -> Outbox<Postgres> {
    let schema = stage.unique().to_owned();
    let is_standby = "current_setting('test.pooled', true) IS NOT NULL \
                      AND current_query() LIKE 'SELECT%' AND now() = statement_timestamp()";
    stage
        .execute(&format!("CREATE FUNCTION {schema}.pg_is_in_recovery() RETURNS bool RETURN {is_standby}"))
        .await;
    crash(stage, "2020-01-01").await;
    let path = format!("{schema},pg_catalog");
    stage.config.database.on_connect = vec![format!("SET search_path = {path}")];
    stage.config.retry = RetryPolicy::default().max_retries(0);
    let direct = (*stage.pool.connect_options()).clone();
    let pooled = direct.clone().options([("search_path", &*path), ("test.pooled", "on")]);
    let handler = Run::<PostgresTarget>(statement.to_owned(), PhantomData);
    let builder = Outbox::builder(PgPool::connect_lazy_with(pooled)).config(stage.config.clone());
    let builder = builder.worker_pool(PgPool::connect_lazy_with(direct));
    builder.handler(Registration::transactional::<Postgres, _>("books", handler)).build().await.unwrap()
}

/// A crash resets the statistics, by which a server is recognized.
async fn crash(stage: &Stage<PostgresTarget>, day: &str) {
    let function = format!("{}.pg_stat_get_bgwriter_stat_reset_time()", stage.unique());
    stage
        .execute(&format!(
            "CREATE OR REPLACE FUNCTION {function} RETURNS timestamptz RETURN '{day}'::timestamptz"
        ))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn calls_begin_after_a_crash_and_can_set_their_isolation_level() {
    let mut stage = Stage::open().await.unwrap();
    let outbox = outbox(&mut stage, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ").await;
    for day in ["2020-01-02", "2020-01-03"] {
        let running = outbox.start().await.unwrap();
        stage.schedule(&outbox, &[placed(day, 1)]).await;
        until_empty(&outbox).await;
        running.shutdown().await;
        crash(&stage, day).await;
    }
    stage.erase().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_handler_that_breaks_its_connection_fails() {
    let mut stage = Stage::open().await.unwrap();
    let outbox = outbox(&mut stage, "SELECT pg_terminate_backend(pg_backend_pid())").await;
    let running = outbox.start().await.unwrap();
    stage.schedule(&outbox, &[placed("order-1", 1)]).await;
    until_count(&outbox, Status::Failed, 1).await;
    running.shutdown().await;
    stage.erase().await;
}
