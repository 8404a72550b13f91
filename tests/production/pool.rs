//! `transact` and the limits of the user's pool.

use std::{collections::BTreeSet, time::Duration};

use keylane::{OrderLevel, Outbox, ScheduleOptions, database::Database};
use sqlx::pool::PoolOptions;
use tokio::time::timeout;

use crate::{
    ledger::{Ledger, placed},
    recorder::bounded,
    stage::Stage,
    target::{Connection, SqlTarget},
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
    for _ in 0..3 {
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
    let waiting = T::number(&mut observer, format!("SELECT count(*) FROM {sessions} = '{update}'")).await;
    assert!(waiting <= T::Db::pool_size(&stage.pool).unwrap().into(), "{waiting} sessions wait");

    T::execute(&mut holder, "ROLLBACK".to_owned()).await.unwrap();
    let read = format!("SELECT cluster_changes FROM {meta} FOR UPDATE");
    let stored = outbox.transact(async |tx| Ok(T::number(tx, read).await)).await.unwrap();
    assert!(stored < 1000, "a dropped transaction has committed");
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
