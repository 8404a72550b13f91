//! MariaDB with `innodb_snapshot_isolation`, the default since 11.6.2.

use keylane::{
    Delivery, HandlerError, Mode, OrderLevel, Outbox, RawEvent, Registration, ScheduleOptions,
    TransactionalHandler,
};
use sqlx::{AssertSqlSafe, Executor, MySql, MySqlConnection, MySqlPool, mysql::MySqlPoolOptions};

use crate::{
    ledger::{Ledger, Placed, Step, placed},
    stage::{Stage, until_empty},
    target::MariaDbTarget,
};

fn isolated(stage: &Stage<MariaDbTarget>) -> MySqlPool {
    let options = MySqlPoolOptions::new().after_connect(|conn, _| {
        Box::pin(async { conn.execute("SET innodb_snapshot_isolation = ON").await.map(drop) })
    });
    options.connect_lazy_with((*stage.pool.connect_options()).clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn strict_order_and_dedup_keys_ignore_an_older_snapshot() {
    let mut stage = Stage::<MariaDbTarget>::open().await.unwrap();
    stage.config.schedule.order = OrderLevel::Strict;
    let pool = isolated(&stage);
    let builder = Outbox::builder(pool.clone()).config(stage.config.clone());
    let outbox = builder.handler(Ledger::default().keeper("books")).build().await.unwrap();
    let schedule = async |tx: &mut MySqlConnection, dedup_key: &str| {
        let options = ScheduleOptions::new().dedup_key(dedup_key);
        outbox.schedule_raw(tx, RawEvent::new("order.placed", "order-1", "{}"), options).await.unwrap()
    };
    let mut older = pool.begin_with("START TRANSACTION WITH CONSISTENT SNAPSHOT").await.unwrap();
    let mut newer = pool.begin().await.unwrap();
    schedule(&mut newer, "first").await;
    newer.commit().await.unwrap();
    assert!(schedule(&mut older, "first").await.duplicate);
    assert!(!schedule(&mut older, "second").await.duplicate);
    let still_on = older.fetch_optional("SELECT 1 FROM DUAL WHERE @@innodb_snapshot_isolation").await;
    assert!(still_on.unwrap().is_some(), "the statements of the user keep their isolation");
    older.commit().await.unwrap();
    stage.erase().await;
}

/// Takes a snapshot, and then has its lease extended by another connection.
struct Renewed(MySqlPool, String, Ledger);

impl TransactionalHandler<MySql> for Renewed {
    type Event = Placed;

    async fn handle(
        &self,
        event: Placed,
        tx: &mut MySqlConnection,
        delivery: &Delivery,
    ) -> Result<(), HandlerError> {
        let Self(pool, prefix, ledger) = self;
        ledger.push(Step::Began, &event, delivery);
        tx.execute(AssertSqlSafe(format!("SELECT * FROM {prefix}meta"))).await?;
        let renew =
            format!("UPDATE {prefix}record SET next_attempt_at = next_attempt_at + INTERVAL 1 SECOND");
        pool.execute(AssertSqlSafe(renew)).await?;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_transactional_handler_commits_after_a_lease_renewal() {
    let mut stage = Stage::<MariaDbTarget>::open().await.unwrap();
    stage.config.mode = Mode::Claimed;
    let ledger = Ledger::default();
    let handler = Renewed(stage.pool.clone(), stage.tables.prefix().to_owned(), ledger.clone());
    let builder = Outbox::builder(isolated(&stage)).config(stage.config.clone());
    let outbox = builder.handler(Registration::transactional("books", handler)).build().await.unwrap();
    let running = outbox.start().await.unwrap();
    stage.schedule(&outbox, &[placed("order-1", 1)]).await;
    until_empty(&outbox).await;
    assert_eq!(ledger.all().len(), 1);
    running.shutdown().await;
    stage.erase().await;
}
