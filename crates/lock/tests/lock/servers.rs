//! Servers and addresses with other settings than the defaults.

use keylane_lock::LockClient;
use sqlx::{Executor, MySql, PgPool, mysql::MySqlPoolOptions, postgres::PgConnectOptions};

use crate::target;

const TABLES: &[&str] = &["ticket", "resource", "meta"];

async fn mariadb_with(setting: &'static str, prefix: &str) -> LockClient<MySql> {
    let options = MySqlPoolOptions::new()
        .after_connect(move |conn, _| Box::pin(async move { conn.execute(setting).await.map(drop) }));
    let pool = options.connect(&target::url("KEYLANE_TEST_MARIADB_URL")).await.unwrap();
    let locks = LockClient::builder(pool).table_prefix(prefix).build().unwrap();
    locks.migrate().await.unwrap();
    locks
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn mariadb_without_autocommit_commits_a_release() {
    let prefix = target::prefix("tl");
    let locks = mariadb_with("SET autocommit = 0", &prefix).await;
    let other = mariadb_with("SET autocommit = 1", &prefix).await;
    let guard = locks.lock("report").await.unwrap();
    assert_eq!(other.queue("report").await.unwrap().len(), 1);
    guard.release().await.unwrap();
    assert!(other.queue("report").await.unwrap().is_empty());
    target::end(other.pool(), &prefix, TABLES).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn mariadb_locks_in_a_transaction_with_an_older_snapshot() {
    let prefix = target::prefix("tl");
    let locks = mariadb_with("SET innodb_snapshot_isolation = ON", &prefix).await;
    let mut older = locks.pool().begin_with("START TRANSACTION WITH CONSISTENT SNAPSHOT").await.unwrap();
    let mut newer = locks.pool().begin().await.unwrap();
    let first = locks.lock_in(&mut newer, "report").await.unwrap();
    newer.commit().await.unwrap();
    assert!(locks.lock_in(&mut older, "report").await.unwrap() > first);
    older.commit().await.unwrap();
    target::end(locks.pool(), &prefix, TABLES).await;
}

#[tokio::test]
async fn postgres_takes_a_socket_directory_as_its_host() {
    let options = PgConnectOptions::new().host("/no/such/directory");
    let locks = LockClient::builder(PgPool::connect_lazy_with(options)).build().unwrap();
    locks.check().await.expect_err("no server listens there");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn postgres_takes_a_reserved_word_as_the_schema() {
    let prefix = target::prefix("tl");
    let pool = PgPool::connect(&target::url("KEYLANE_TEST_POSTGRES_URL")).await.unwrap();
    pool.execute(r#"CREATE SCHEMA IF NOT EXISTS "order""#).await.unwrap();
    let locks = LockClient::builder(pool).schema("order").table_prefix(prefix.as_str()).build().unwrap();
    locks.migrate().await.unwrap();
    locks.lock("report").await.unwrap().release().await.unwrap();
    target::end(locks.pool(), &format!(r#""order".{prefix}"#), TABLES).await;
}
