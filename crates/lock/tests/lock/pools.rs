//! Locks on a pool that the application has exhausted, and what they leave of that pool.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use futures::future::join_all;
use keylane_lock::{LockClient, LockError};
use keylane_sql::{Family, SqlDatabase};
use sqlx::{Executor, PgPool, pool::PoolOptions, postgres::PgPoolOptions};
use tokio::time::{sleep, timeout};

use crate::{
    stage::{LONG, RENEWED, Stage},
    target::{self, OnPostgres, PATIENCE, Target, on_each},
};

on_each!(
    transactions_may_fill_the_pool,
    a_guard_is_taken_and_released_while_a_transaction_fills_the_pool,
    a_lock_is_renewed_while_the_pool_is_exhausted,
    requests_behind_a_transaction_give_up_and_return_their_connection,
    a_failed_statement_returns_its_connection,
);

const SHORT: Duration = Duration::from_millis(300);
/// Less than any database waits for a lock by itself.
const BLOCKED: Duration = Duration::from_secs(15);

/// A client on a pool of this size, and the number of connections that it has opened.
fn client<T: Target>(
    stage: &Stage<T>,
    size: u32,
    lease: Duration,
    wait: Duration,
) -> (LockClient<T::Db>, Arc<AtomicUsize>) {
    let opened = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&opened);
    let pool = PoolOptions::new().max_connections(size).after_connect(move |_, _| {
        count.fetch_add(1, SeqCst);
        Box::pin(async { Ok(()) })
    });
    let pool = pool.connect_lazy_with((*stage.locks.pool().connect_options()).clone());
    let builder = LockClient::builder(pool).table_prefix(stage.prefix.as_str());
    (builder.lease(lease).timeout(wait).build().unwrap(), opened)
}

fn has_one_writer<T: Target>() -> bool {
    T::Db::DIALECT.family == Family::Sqlite
}

async fn transactions_may_fill_the_pool<T: Target>() {
    let Some(stage) = Stage::<T>::new().await else { return };
    for size in [1, if has_one_writer::<T>() { 1 } else { 10 }] {
        let (locks, opened) = client(&stage, size, LONG, BLOCKED);
        let all = join_all((0..size).map(|_| locks.pool().begin())).await;
        let locked = all.into_iter().enumerate().map(async |(number, tx)| {
            let mut tx = tx.unwrap();
            locks.lock_in(&mut tx, &format!("resource-{number}")).await.unwrap();
            tx
        });
        for tx in join_all(locked).await {
            tx.commit().await.unwrap();
        }
        let spare = usize::from(T::Db::DIALECT.family == Family::MySql);
        assert_eq!(opened.load(SeqCst), size as usize + spare);
    }
    stage.end().await;
}

async fn a_guard_is_taken_and_released_while_a_transaction_fills_the_pool<T: Target>() {
    let Some(stage) = Stage::<T>::new().await else { return };
    let (locks, _) = client(&stage, 1, LONG, BLOCKED);
    let mut tx = locks.pool().begin().await.unwrap();
    let guard = locks.lock("one").await.unwrap();
    let first = guard.token();
    let (token, ()) = tokio::join!(
        async {
            if has_one_writer::<T>() {
                stage.queued("one", 0).await;
            }
            let token = locks.lock_in(&mut tx, "one").await.unwrap();
            assert!(stage.locks.queue("one").await.unwrap().is_empty());
            token
        },
        async {
            sleep(SHORT).await;
            guard.release().await.unwrap();
        }
    );
    assert!(token > first);
    tx.commit().await.unwrap();
    stage.end().await;
}

async fn a_lock_is_renewed_while_the_pool_is_exhausted<T: Target>() {
    let Some(stage) = Stage::<T>::new().await else { return };
    let (locks, _) = client(&stage, 1, RENEWED, PATIENCE);
    let guard = locks.lock("one").await.unwrap();
    let busy = locks.pool().acquire().await.unwrap();
    timeout(RENEWED, guard.lost()).await.expect_err("the lock was lost");
    drop(busy);
    guard.release().await.unwrap();
    stage.end().await;
}

async fn requests_behind_a_transaction_give_up_and_return_their_connection<T: Target>() {
    let Some(stage) = Stage::<T>::new().await else { return };
    let (locks, _) = client(&stage, 1, LONG, SHORT);
    let setting = match T::Db::DIALECT.family {
        Family::Postgres => {
            "SELECT sum(setting::int8)::int8 FROM pg_settings WHERE name IN ('lock_timeout', 'statement_timeout')"
        }
        Family::MySql => "SELECT CAST(@@innodb_lock_wait_timeout AS SIGNED)",
        Family::Sqlite => "PRAGMA busy_timeout",
    };
    if has_one_writer::<T>() {
        // Nothing interrupts this wait, so the rollback takes as long.
        target::execute(locks.pool(), "", "PRAGMA busy_timeout = 2500").await.unwrap();
    }
    let before = target::number(locks.pool(), "", setting).await;
    // The resource is new in the first round.
    for _ in 0..2 {
        let mut holder = stage.begin().await;
        stage.locks.lock_in(&mut holder, "one").await.unwrap();
        let tried = async {
            assert!(locks.request("one").timeout(PATIENCE).try_lock().await.unwrap().is_none());
            assert!(matches!(locks.lock("one").await, Err(LockError::TimedOut { .. })));
        };
        let waited = async {
            let mut tx = locks.pool().begin().await.unwrap();
            let refused = locks.lock_in(&mut tx, "one").await;
            assert!(matches!(refused, Err(LockError::TimedOut { .. })), "{refused:?}");
            tx.rollback().await.unwrap();
        };
        let ended = (timeout(BLOCKED, tried).await, timeout(BLOCKED, waited).await);
        assert_eq!(ended, (Ok(()), Ok(())));
        assert_eq!(target::number(locks.pool(), "", setting).await, before);
        holder.commit().await.unwrap();
    }
    stage.end().await;
}

async fn a_failed_statement_returns_its_connection<T: Target>() {
    let Some(stage) = Stage::<T>::new().await else { return };
    let (locks, opened) = client(&stage, 1, LONG, PATIENCE);
    stage.execute("ALTER TABLE {}ticket RENAME TO {}moved").await;
    for _ in 0..5 {
        locks.lock("one").await.unwrap_err();
        locks.queue("one").await.unwrap_err();
        locks.purge(LONG).await.unwrap_err();
    }
    // The pool's and the spare one. On a slow machine, one that is still connecting may be abandoned.
    assert!(opened.load(SeqCst) < 5, "{opened:?} connections");
    assert_eq!(target::number(locks.pool(), &stage.prefix, "SELECT count(*) FROM {}resource").await, 0);
    stage.execute("ALTER TABLE {}moved RENAME TO {}ticket").await;
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn postgres_a_transaction_keeps_its_statement_timeout() {
    let stage = Stage::<OnPostgres>::new().await.unwrap();
    for own in ["0", "20s", "2h"] {
        let mut tx = stage.begin().await;
        sqlx::Postgres::script(&mut tx, &format!("SET LOCAL statement_timeout = '{own}'")).await.unwrap();
        stage.locks.lock_in(&mut tx, "one").await.unwrap();
        let after: String = sqlx::query_scalar("SHOW statement_timeout").fetch_one(&mut *tx).await.unwrap();
        assert_eq!(after, own);
        tx.commit().await.unwrap();
    }
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn postgres_the_spare_connection_is_set_up_and_closed_with_the_pool() {
    let (name, url) = (target::prefix("tl"), target::url("KEYLANE_TEST_POSTGRES_URL"));
    let observer = PgPool::connect(&url).await.unwrap();
    target::execute(&observer, &name, "CREATE SCHEMA {}").await.unwrap();
    let setup = format!("SET search_path = {name}; SET application_name = {name}");
    let pool = PgPoolOptions::new().max_connections(1).after_connect(move |conn, _| {
        let setup = sqlx::AssertSqlSafe(setup.clone());
        Box::pin(async move { conn.execute(setup).await.map(drop) })
    });
    let locks = LockClient::new(pool.connect(&url).await.unwrap());
    locks.migrate().await.unwrap();
    let busy = locks.pool().acquire().await.unwrap();
    locks.lock("one").await.unwrap().release().await.unwrap();
    drop(busy);
    locks.pool().close().await;
    let closed = async {
        let sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name = '{}'";
        while target::number(&observer, &name, sessions).await > 0 {
            sleep(SHORT).await;
        }
    };
    timeout(BLOCKED, closed).await.unwrap();
    target::execute(&observer, &name, "DROP SCHEMA {} CASCADE").await.unwrap();
}

/// A second connection would open another, empty database.
#[tokio::test]
async fn sqlite_in_private_memory_waits_for_its_only_connection() {
    let options = sqlx::sqlite::SqliteConnectOptions::new().filename(":memory:");
    let locks =
        LockClient::<sqlx::Sqlite>::new(PoolOptions::new().max_connections(1).connect_lazy_with(options));
    let mut busy = locks.pool().acquire().await.unwrap();
    sqlx::Sqlite::script(&mut busy, &locks.migration_script()).await.unwrap();
    let (guard, ()) = tokio::join!(locks.lock("one"), async {
        sleep(Duration::from_secs(2)).await;
        drop(busy);
    });
    guard.unwrap().release().await.unwrap();
}
