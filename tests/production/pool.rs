//! `transact` and the limits of the user's pool.

use std::{collections::BTreeSet, marker::PhantomData, time::Duration};

use keylane::{
    Delivery, HandlerError, OrderLevel, Outbox, Registration, ScheduleOptions, TransactionalHandler,
    database::Database,
};
use keylane_testkit::{NARROW_AND_WIDE, TRICKLING_READ, drop_after_polls};
use sqlx::pool::PoolOptions;
use tokio::time::timeout;

use crate::{
    ledger::{Ledger, Placed, placed},
    recorder::{bounded, eventually},
    stage::Stage,
    target::{Connection, MariaDbTarget, SqlTarget},
    user::qualifier,
};

async fn with_pool_of<T, DB>(stage: &Stage<T>, size: u32) -> Outbox<DB>
where
    T: SqlTarget<Db = DB>,
    DB: sqlx::Database + Database<Pool = sqlx::Pool<DB>>,
    sqlx::Pool<DB>: keylane::database::Pool<Database = DB>,
{
    let options = (*stage.pool.connect_options()).clone();
    let pool = PoolOptions::<DB>::new().max_connections(size).connect_lazy_with(options);
    Outbox::builder(pool).config(stage.config.clone()).build().await.unwrap()
}

async fn session<T: SqlTarget>(conn: &mut Connection<T>) -> i64 {
    let id = if T::Db::NAME == "PostgreSQL" {
        "pg_backend_pid()::int8"
    } else {
        "CAST(connection_id() AS SIGNED)"
    };
    T::number(conn, format!("SELECT {id}")).await
}

pub(crate) async fn a_failed_transaction_returns_its_connection<T: SqlTarget>(stage: &mut Stage<T>) {
    let outbox = stage.outbox([Ledger::default().keeper("mail")]).await;
    let mut sessions = BTreeSet::new();
    for number in 0..40 {
        let failed = outbox.transact::<()>(async |tx| {
            sessions.insert(session::<T>(tx).await);
            outbox.schedule(tx, &placed("a", number)).await?;
            if number % 2 == 0 {
                T::execute(tx, "SELECT no_such_column".to_owned()).await?;
            }
            anyhow::bail!("out of stock")
        });
        failed.await.unwrap_err();
        outbox.transact(async |_| Ok(())).await.unwrap();
    }
    assert!(sessions.len() <= T::Db::pool_size(&stage.pool).unwrap() as usize, "{sessions:?}");
    assert_eq!(outbox.admin().counts().await.unwrap().records, []);
}

pub(crate) async fn dropped_transactions_stay_within_the_pool<T: SqlTarget>(stage: &mut Stage<T>) {
    let (outbox, meta) = (stage.outbox([]).await, qualifier(&stage.tables) + "meta");
    let update = format!("UPDATE {meta} SET cluster_changes = 1000");
    let (mut holder, mut observer) = (T::connection(&stage.pool).await, T::connection(&stage.pool).await);
    T::execute(&mut holder, format!("BEGIN; SELECT id FROM {meta} FOR UPDATE")).await.unwrap();
    // Well beyond the second after which a rollback stops parsing replies.
    for _ in 0..10 {
        let request = |_| {
            timeout(
                Duration::from_millis(300),
                outbox.transaction(async |tx| T::execute(tx, update.clone()).await),
            )
        };
        assert!(futures::future::join_all((0..5).map(request)).await.iter().all(Result::is_err));
    }
    let sessions = match T::Db::NAME {
        "PostgreSQL" => "pg_stat_activity WHERE query",
        _ => "information_schema.processlist WHERE info",
    };
    let count = format!("SELECT count(*) FROM {sessions} = '{update}'");
    // MySQL cannot list sessions while another one sends binary data.
    let listed = async || T::numbers(&mut observer, count.clone()).await.ok()?.pop();
    let waiting = eventually("a list of sessions", listed).await;
    assert!(waiting <= T::Db::pool_size(&stage.pool).unwrap().into(), "{waiting} sessions wait");

    T::execute(&mut holder, "ROLLBACK".to_owned()).await.unwrap();
    let read = format!("SELECT cluster_changes FROM {meta} FOR UPDATE");
    let stored = outbox.transact(async |tx| Ok(T::number(tx, read).await)).await.unwrap();
    assert!(stored < 1000, "a dropped transaction has committed");
}

/// Locks the account, and gives up on a read in the middle of a row.
async fn abandon_a_read<T: SqlTarget>(tx: &mut Connection<T>, outbox: &str) {
    T::execute(tx, format!("UPDATE {outbox}account SET balance = 1")).await.unwrap();
    let read = keylane_testkit::stalling_read(T::Db::NAME == "PostgreSQL");
    drop(timeout(Duration::from_millis(500), T::execute(tx, read)).await);
}

const ACCOUNT: &str = "CREATE TABLE {outbox}account (balance INT); INSERT INTO {outbox}account VALUES (0)";

/// The wait is shorter than the minute after which a silent connection is closed.
async fn assert_rolled_back<T: SqlTarget>(stage: &Stage<T>) {
    let update = stage.execute("UPDATE {outbox}account SET balance = 0 WHERE balance = 0");
    assert_eq!(timeout(Duration::from_secs(30), update).await.expect("the row is still locked"), 1);
}

pub(crate) async fn a_transaction_that_abandons_a_read_releases_its_locks<T, DB>(stage: &mut Stage<T>)
where
    T: SqlTarget<Db = DB>,
    DB: sqlx::Database + Database<Connection = <DB as sqlx::Database>::Connection>,
{
    stage.execute(ACCOUNT).await;
    let (outbox, tables) = (stage.outbox([]).await, qualifier(&stage.tables));
    for leaks_a_savepoint in [false, true] {
        let failed = outbox.transact::<()>(async |tx| {
            if leaks_a_savepoint {
                T::execute(tx, format!("UPDATE {tables}account SET balance = 2")).await?;
                std::mem::forget(sqlx::Connection::begin(&mut *tx).await?);
            }
            abandon_a_read::<T>(tx, &tables).await;
            anyhow::bail!("the report is too slow")
        });
        failed.await.unwrap_err();
        assert_rolled_back(stage).await;
    }
}

/// The pool gives up on a connection after 30 s, which is sooner than a silent one is closed.
pub(crate) async fn a_query_dropped_at_any_poll_leaves_the_pool_usable<T, DB>(stage: &mut Stage<T>)
where
    T: SqlTarget<Db = DB>,
    DB: sqlx::Database + Database<Pool = sqlx::Pool<DB>>,
    sqlx::Pool<DB>: keylane::database::Pool<Database = DB>,
{
    stage.execute(ACCOUNT).await;
    let (outbox, account) = (with_pool_of(stage, 1).await, qualifier(&stage.tables) + "account");
    for (is_cached, is_cancelled) in [(false, false), (true, false), (false, true), (true, true)] {
        for query in NARROW_AND_WIDE {
            for polls in 1.. {
                let query = format!("{query} /* {is_cached} {is_cancelled} {polls} */");
                let (mut has_finished, cancel) = (false, tokio::sync::Notify::new());
                let request = outbox.transact::<()>(async |tx| {
                    T::execute(tx, format!("UPDATE {account} SET balance = 1")).await?;
                    let query = format!("{query} FROM {account} WHERE balance < 0");
                    if is_cached {
                        T::numbers(tx, query.clone()).await?;
                    }
                    has_finished = drop_after_polls(polls, T::numbers(tx, query)).await;
                    if is_cancelled {
                        cancel.notify_one();
                        std::future::pending::<()>().await;
                    }
                    anyhow::bail!("out of stock")
                });
                tokio::select! {
                    failed = request => assert!(failed.unwrap_err().to_string().ends_with("out of stock")),
                    () = cancel.notified() => {}
                }
                assert_rolled_back(stage).await;
                let count = format!("SELECT count(*) FROM {account} WHERE balance = 0");
                assert_eq!(
                    outbox.transact(async |tx| Ok(T::number(tx, count).await)).await.expect(&query),
                    1
                );
                if has_finished {
                    break;
                }
            }
        }
    }
}

struct Impatient<T>(String, PhantomData<fn() -> T>);

impl<T: SqlTarget> TransactionalHandler<T::Db> for Impatient<T> {
    type Event = Placed;

    async fn handle(&self, _: Placed, tx: &mut Connection<T>, _: &Delivery) -> Result<(), HandlerError> {
        abandon_a_read::<T>(tx, &self.0).await;
        Err(HandlerError::permanent("the report is too slow"))
    }
}

pub(crate) async fn a_handler_that_abandons_a_read_releases_its_locks<T: SqlTarget>(stage: &mut Stage<T>) {
    stage.execute(ACCOUNT).await;
    stage.config.database.call_timeout = Duration::from_secs(5);
    let handler = Impatient::<T>(qualifier(&stage.tables), PhantomData);
    let (outbox, running) = stage.run([Registration::transactional("report", handler)]).await;
    outbox.transaction(async |tx| outbox.schedule(tx, &placed("a", 1)).await).await.unwrap();
    stage.signals.failed().await;
    assert_rolled_back(stage).await;
    running.shutdown().await;
}

pub(crate) async fn scheduling_and_cancelling_work_with_a_pool_of_one<T, DB>(stage: &mut Stage<T>)
where
    T: SqlTarget<Db = DB>,
    DB: sqlx::Database + Database<Pool = sqlx::Pool<DB>>,
    sqlx::Pool<DB>: keylane::database::Pool<Database = DB>,
{
    stage.outbox([Ledger::default().keeper("mail")]).await.publish_handlers().await.unwrap();
    stage.config.schedule.order = OrderLevel::Strict;
    let outbox = with_pool_of(stage, 1).await;
    let later = || ScheduleOptions::new().after(Duration::from_secs(3_600)).dedup_key("reminder");
    let cancelled = outbox.transact(async |tx| {
        outbox.schedule_all_with(tx, &[placed("a", 1), placed("a", 2)], later()).await?;
        let both = outbox.cancel_dedup_key(tx, "a", "reminder").await?;
        let again = outbox.schedule_with(tx, &placed("a", 3), later()).await?;
        Ok((both, outbox.cancel(tx, "a", again.event_id).await?))
    });
    assert_eq!(bounded("the transaction", cancelled).await.unwrap(), (2, 1));
}

/// The pool gives up on a connection after 30 s, which is sooner than a silent one is closed.
pub(crate) async fn slow_reads_that_time_out_leave_the_pool_usable(stage: &mut Stage<MariaDbTarget>) {
    let outbox = with_pool_of(stage, 1).await;
    for read in [TRICKLING_READ.to_owned(), keylane_testkit::stalling_read(false)] {
        for is_cancelled in [true, false] {
            let cancel = tokio::sync::Notify::new();
            let request = outbox.transact::<()>(async |tx| {
                let rows = sqlx::query(sqlx::AssertSqlSafe(&*read)).fetch_all(&mut *tx);
                drop(timeout(Duration::from_millis(500), rows).await);
                if is_cancelled {
                    cancel.notify_one();
                    std::future::pending::<()>().await;
                }
                anyhow::bail!("the report is too slow")
            });
            tokio::select! {
                failed = request => drop(failed.unwrap_err()),
                () = cancel.notified() => {}
            }
            outbox.transact(async |_| Ok(())).await.expect(&read);
        }
    }
}
