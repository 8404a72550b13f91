//! The lock and the inbox on a pool whose connections reject writes while new ones work, as after a switchover.

use std::time::Duration;

use futures::future::try_join_all;
use keylane_inbox::{Inbox, InboxDatabase};
use keylane_lock::{LockClient, LockDatabase};
use keylane_sql::{SqlDatabase, by_family};
use keylane_testkit::outbox::recorder::eventually;
use sqlx::{Pool, pool::PoolOptions};

/// More than the renewals within one lease.
const CONNECTIONS: u32 = 4;

async fn demote<DB: SqlDatabase>(pool: &Pool<DB>) {
    let sql =
        by_family::<DB, _>("SET default_transaction_read_only = on", "SET SESSION TRANSACTION READ ONLY", "");
    for mut conn in try_join_all((0..CONNECTIONS).map(|_| pool.acquire())).await.unwrap() {
        DB::script(&mut conn, sql).await.unwrap();
    }
    eventually("idle connections", async || (pool.num_idle() == pool.size() as usize).then_some(())).await;
}

async fn stale_connections_are_replaced<DB: LockDatabase + InboxDatabase>(variable: &str) {
    let pool = PoolOptions::<DB>::new().max_connections(CONNECTIONS);
    let pool = pool.connect_lazy(&keylane_testkit::url(variable)).unwrap();
    let lease = Duration::from_secs(12);
    let locks =
        LockClient::builder(pool.clone()).table_prefix(crate::unique_prefix()).lease(lease).build().unwrap();
    let inbox = Inbox::builder(pool.clone()).table_prefix(crate::unique_prefix()).build().unwrap();
    locks.migrate().await.unwrap();
    inbox.migrate().await.unwrap();

    let guard = locks.lock("report").await.unwrap();
    demote(&pool).await;
    assert!(tokio::time::timeout(lease, guard.lost()).await.is_err(), "the lock was not renewed");
    demote(&pool).await;
    guard.release().await.unwrap();
    demote(&pool).await;
    locks.lock("report").await.unwrap().release().await.unwrap();

    demote(&pool).await;
    let mut errors = 0;
    while let Err(error) = inbox.run("1", "group", async |_| Ok::<_, String>(())).await {
        errors += 1;
        assert!(error.is_retryable() && errors <= CONNECTIONS, "{error}");
    }
    assert!(errors > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn stale_connections_are_replaced_on_postgres() {
    stale_connections_are_replaced::<sqlx::Postgres>("KEYLANE_TEST_POSTGRES_URL").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn stale_connections_are_replaced_on_mariadb() {
    stale_connections_are_replaced::<sqlx::MySql>("KEYLANE_TEST_MARIADB_URL").await;
}
