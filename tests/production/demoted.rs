//! Pooled connections that reject writes while new ones work, as after a switchover.

use std::{marker::PhantomData, time::Duration};

use keylane::{
    Config, Delivery, HandlerError, Mode, Outbox, Registration, RetryPolicy, TransactionalHandler,
    admin::{Filter, Status},
    database::Database,
};

use crate::{
    ledger::{Placed, placed},
    recorder::eventually,
    stage::Stage,
    target::{Connection, Pool, SqlTarget},
    user::qualifier,
};

/// Runs a statement, and keeps only the text of its error.
pub(crate) struct Run<T>(pub(crate) String, pub(crate) PhantomData<T>);

impl<T: SqlTarget> TransactionalHandler<T::Db> for Run<T> {
    type Event = Placed;

    async fn handle(&self, _: Placed, tx: &mut Connection<T>, _: &Delivery) -> Result<(), HandlerError> {
        T::execute(tx, self.0.clone()).await.map(drop).map_err(|error| HandlerError::new(error.to_string()))
    }
}

/// Gives a record one attempt at `sql` after `demote`. Returns its error if it fails.
pub(crate) async fn only_attempt<T: SqlTarget>(
    pool: &Pool<T>,
    mut config: Config,
    sql: String,
    demote: impl AsyncFnOnce(),
) -> Option<String> {
    config.retry = RetryPolicy::fixed(Duration::from_millis(30)).max_retries(0);
    let handler = Registration::transactional::<T::Db, _>("books", Run::<T>(sql, PhantomData));
    let outbox = Outbox::builder(pool.clone()).config(config).handler(handler).build().await.unwrap();
    outbox.migrate().await.unwrap();
    outbox.transaction(async |tx| outbox.schedule(tx, &placed("order-1", 1)).await).await.unwrap();
    demote().await;
    let running = outbox.start().await.unwrap();
    eventually("an outcome", async || {
        let counts = outbox.admin().counts().await.ok()?;
        (counts.records.is_empty() || counts.of(Status::Failed) > 0).then_some(())
    })
    .await;
    running.shutdown().await;
    let mut failed =
        eventually("the failures", async || outbox.admin().failed(&Filter::all(), 0, 1).await.ok()).await;
    failed.pop().and_then(|failed| failed.last_error)
}

fn by_family<T: SqlTarget>(postgres: &str, mysql: &str) -> String {
    if T::Db::NAME == "PostgreSQL" { postgres } else { mysql }.to_owned()
}

/// The size of a test's pool.
const CONNECTIONS: usize = 5;

async fn demote<T: SqlTarget>(pool: &Pool<T>) {
    let mut open = Vec::new();
    for _ in 0..CONNECTIONS {
        open.push(T::Db::begin(pool).await.unwrap());
    }
    for mut tx in open {
        let sql =
            by_family::<T>("SET default_transaction_read_only = on", "SET SESSION TRANSACTION READ ONLY");
        T::execute(&mut tx, sql).await.unwrap();
        T::Db::commit(tx).await.unwrap();
    }
}

pub(crate) async fn a_read_only_connection_costs_no_attempt<T: SqlTarget>(stage: &mut Stage<T>) {
    let pool = T::open(stage.unique()).await.unwrap();
    let write = format!("DELETE FROM {}dedup", qualifier(&stage.tables));
    assert_eq!(
        only_attempt::<T>(&pool, stage.config.clone(), write, async || demote::<T>(&pool).await).await,
        None
    );
}

pub(crate) async fn a_read_only_connection_costs_no_claimed_attempt<T: SqlTarget>(stage: &mut Stage<T>) {
    stage.config.mode = Mode::Claimed;
    a_read_only_connection_costs_no_attempt(stage).await;
}

/// Otherwise its record would be retried forever.
pub(crate) async fn a_handler_that_breaks_its_connection_fails<T: SqlTarget>(stage: &mut Stage<T>) {
    let kill = by_family::<T>("SELECT pg_terminate_backend(pg_backend_pid())", "KILL connection_id()");
    assert!(only_attempt::<T>(&stage.pool, stage.config.clone(), kill, async || {}).await.is_some());
}

pub(crate) async fn a_read_only_connection_fails_one_transaction<T: SqlTarget>(stage: &mut Stage<T>) {
    let pool = T::open(stage.unique()).await.unwrap();
    let outbox = Outbox::builder(pool.clone()).config(stage.config.clone()).build().await.unwrap();
    demote::<T>(&pool).await;
    let write = format!("DELETE FROM {}dedup", qualifier(&stage.tables));
    let mut errors = 0;
    for _ in 0..CONNECTIONS * 3 {
        errors +=
            usize::from(outbox.transaction(async |tx| T::execute(tx, write.clone()).await).await.is_err());
    }
    assert!((1..=CONNECTIONS).contains(&errors), "{errors}");
}
