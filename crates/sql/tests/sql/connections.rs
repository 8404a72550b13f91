//! Connections that are lent: given back clean, or closed.

use std::time::Duration;

use keylane_sql::{Lent, SqlDatabase};
use sqlx::Connection;
use tokio::time::{sleep, timeout};

use crate::target::{OnMariaDb, Target, end, execute, number, on_each, prefix};

on_each!(a_connection_is_given_back_clean_or_closed, a_dropped_call_keeps_its_slot_until_the_server_responds);

async fn until_size<DB: SqlDatabase>(pool: &sqlx::Pool<DB>, size: u32) {
    let shrunk = async {
        while pool.size() != size {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(30), shrunk).await.expect("the connection is closed");
}

async fn a_dropped_call_keeps_its_slot_until_the_server_responds<T: Target>() {
    let prefix = prefix("td");
    let Some(pool) = T::open(&prefix, "READ COMMITTED").await else { return };
    execute(&pool, &prefix, "CREATE TABLE {}row (id BIGINT PRIMARY KEY)").await.unwrap();
    let insert = format!("INSERT INTO {prefix}row VALUES (1)");
    let mut waiter = Lent::<T::Db>::from(&pool, false).await.unwrap();
    let mut holder = Lent::<T::Db>::begin(&pool, T::Db::DIALECT.begin).await.unwrap();
    T::Db::script(holder.conn(), &insert).await.unwrap();
    timeout(Duration::from_millis(200), T::Db::script(waiter.conn(), &insert)).await.unwrap_err();
    let size = pool.size();
    drop(waiter);
    sleep(Duration::from_millis(2_500)).await;
    assert_eq!(pool.size(), size);
    holder.roll_back().await;
    until_size(&pool, size - 1).await;
    assert_eq!(number(&pool, &prefix, "SELECT count(*) FROM {}row").await, 0);
    end(&pool, &prefix, &["row"]).await;
}

async fn a_connection_is_given_back_clean_or_closed<T: Target>() {
    let prefix = prefix("tc");
    let Some(pool) = T::open(&prefix, "READ COMMITTED").await else { return };
    execute(&pool, &prefix, "CREATE TABLE {}row (id BIGINT)").await.unwrap();
    let insert = format!("INSERT INTO {prefix}row VALUES (1)");
    let rows = async || number(&pool, &prefix, "SELECT count(*) FROM {}row").await;
    let begin = async || {
        let mut lent = Lent::<T::Db>::begin(&pool, T::Db::DIALECT.begin).await.unwrap();
        assert_eq!(lent.depth(), 1);
        T::Db::script(lent.conn(), &insert).await.unwrap();
        lent
    };
    // Connections that the pool has lost since.
    let lost = |size: u32| size - pool.size();
    let lent = begin().await;
    let size = pool.size();
    lent.commit().await.unwrap();
    assert_eq!((lost(size), rows().await), (0, 1));
    let lent = begin().await;
    let size = pool.size();
    lent.roll_back().await;
    assert_eq!((lost(size), rows().await), (0, 1));
    let lent = begin().await;
    let size = pool.size();
    drop(lent);
    until_size(&pool, size - 1).await;
    assert_eq!(rows().await, 1, "what was cut off is closed");
    // A transaction within ours was left open.
    let mut lent = begin().await;
    std::mem::forget(lent.conn().begin().await.unwrap());
    assert_eq!(lent.depth(), 2);
    let size = pool.size();
    lent.roll_back().await;
    until_size(&pool, size - 1).await;
    assert_eq!(rows().await, 1, "what is not clean is closed");
    // Without names on the server, each call is a transaction.
    for (named, depth) in [(true, 0), (false, 1)] {
        let mut lent = Lent::<T::Db>::from(&pool, named).await.unwrap();
        assert_eq!(lent.depth(), depth);
        T::Db::script(lent.conn(), &insert).await.unwrap();
        lent.commit().await.unwrap();
    }
    assert_eq!(rows().await, 3);
    end(&pool, &prefix, &["row"]).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_slow_read_that_is_abandoned_frees_its_slot() {
    let pool = OnMariaDb::open(&prefix("ts"), "READ COMMITTED").await.unwrap();
    for read in [keylane_testkit::TRICKLING_READ.to_owned(), keylane_testkit::stalling_read(false)] {
        // A caller may drop it at once, give up on the rollback, or wait for that.
        for waits in [0, 1_200, 20_000].map(Duration::from_millis) {
            let mut lent = Lent::begin(&pool, "BEGIN").await.unwrap();
            let rows = sqlx::query(sqlx::AssertSqlSafe(&*read)).fetch_all(lent.conn());
            drop(timeout(Duration::from_millis(500), rows).await);
            drop(timeout(waits, lent.roll_back_abandoned()).await);
            let size = pool.size();
            drop(lent);
            until_size(&pool, size - 1).await;
        }
    }
}
