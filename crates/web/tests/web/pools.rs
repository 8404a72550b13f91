//! What the SQL store takes from the application's pool.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use keylane_sql::SqlDatabase;
use keylane_web::{Answer, Begun, IdempotencyStore, SqlStore, StoreError};
use sqlx::{Pool, pool::PoolOptions};

use crate::{
    failures::claim,
    stage::{Calls, PATIENCE},
    target::{self, OnPostgres, Target, on_each},
};

on_each!(one_connection_is_enough_and_survives_errors);

/// A pool of one, and the number of connections that it has opened.
fn single<DB: SqlDatabase>(like: &Pool<DB>) -> (Pool<DB>, Calls) {
    let opened = Calls::default();
    let count = opened.clone();
    let pool = PoolOptions::new().max_connections(1).after_connect(move |_, _| {
        count.add();
        Box::pin(async { Ok(()) })
    });
    (pool.connect_lazy_with(Arc::unwrap_or_clone(like.connect_options())), opened)
}

fn store<DB: SqlDatabase>(pool: &Pool<DB>, prefix: &str, timeout: Duration) -> SqlStore<DB> {
    SqlStore::builder(pool.clone()).table_prefix(prefix).timeout(timeout).build().unwrap()
}

async fn one_connection_is_enough_and_survives_errors<T: Target>() {
    let prefix = target::prefix("tw");
    let Some(other) = T::open(&prefix, "READ COMMITTED").await else { return };
    store(&other, &prefix, PATIENCE).migrate().await.unwrap();
    let (pool, opened) = single(&other);
    let (keys, missing) = (store(&pool, &prefix, PATIENCE), store(&pool, "missing_", PATIENCE));
    let claim = claim(keys.clone(), "orders").await;
    assert_eq!(keys.begin(&claim).await.unwrap(), Begun::Execute);
    let mut tx = pool.begin().await.unwrap();
    keys.finish_in(&mut tx, &claim, &Answer::json(StatusCode::OK, &1).unwrap()).await.unwrap();
    tx.commit().await.unwrap();
    for _ in 0..3 {
        missing.begin(&claim).await.unwrap_err();
        missing.purge().await.unwrap_err();
    }
    assert_eq!(opened.count(), 1);
    target::end(&other, &prefix, &["request", "meta"]).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn calls_that_time_out_stay_within_the_pool() {
    let prefix = target::prefix("tw");
    let other = OnPostgres::open(&prefix, "READ COMMITTED").await.unwrap();
    store(&other, &prefix, PATIENCE).migrate().await.unwrap();
    let mut blocker = other.begin().await.unwrap();
    sqlx::Postgres::script(&mut blocker, &format!("LOCK TABLE {prefix}request")).await.unwrap();
    let keys = store(&single(&other).0, &prefix, Duration::from_millis(300));
    for _ in 0..5 {
        assert!(matches!(keys.purge().await, Err(StoreError::NoAnswer { .. })));
    }
    let waiting = "SELECT count(*) FROM pg_locks WHERE relation = '{}request'::regclass AND NOT granted";
    let waiting = target::number(&other, &prefix, waiting).await;
    assert!(waiting <= 1, "{waiting} sessions");
    blocker.rollback().await.unwrap();
    target::end(&other, &prefix, &["request", "meta"]).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn calls_that_time_out_abandon_no_handshake() {
    let options: sqlx::mysql::MySqlConnectOptions = target::url("KEYLANE_TEST_MARIADB_URL").parse().unwrap();
    let proxy = keylane_testkit::handshakes::SlowProxy::to(options.get_port()).await;
    let pool = sqlx::MySqlPool::connect_lazy_with(options.port(proxy.port));
    let keys = store(&pool, "missing_", Duration::from_millis(50));
    for _ in 0..5 {
        keys.purge().await.unwrap_err();
    }
    let counts = proxy.until(|counts| counts.pending == 0 && counts.forwarded + counts.abandoned > 0).await;
    assert_eq!(counts.abandoned, 0, "{counts:?}");
}
