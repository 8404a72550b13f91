//! `transact` returns `Ok` only if all of the work is committed.

use std::time::Duration;

use keylane::{Outbox, TransactionError, admin::Status, database::Database};
use sqlx::{AssertSqlSafe, Connection, mysql::MySqlPoolOptions, postgres::PgPoolOptions, raw_sql};

use crate::{
    ledger::{Ledger, placed},
    stage::Stage,
    target::{MariaDbTarget, PostgresTarget, SqlTarget},
    user::{User, qualifier},
};

async fn pending<DB: Database>(outbox: &Outbox<DB>) -> u64 {
    outbox.admin().counts().await.unwrap().of(Status::Pending)
}

pub(crate) async fn work_that_was_rolled_back_is_an_error<T: User + SqlTarget>(stage: &Stage<T>) {
    let outbox = stage.outbox([Ledger::default().keeper("books")]).await;
    let ended = outbox.transact(async |tx| {
        outbox.schedule(tx, &placed("a", 1)).await?;
        Ok(T::execute(tx, "ROLLBACK".into()).await?)
    });
    assert!(matches!(ended.await, Err(TransactionError::Commit(_))));
    assert_eq!(pending(&outbox).await, 0);
}

/// Only PostgreSQL aborts the transaction after any failed statement.
pub(crate) async fn an_ignored_failure_is_an_error_unless_the_rest_commits<T: User + SqlTarget>(
    stage: &Stage<T>,
) {
    let outbox = stage.outbox([Ledger::default().keeper("books")]).await;
    let ignoring = outbox.transact(async |tx| {
        outbox.schedule(tx, &placed("a", 1)).await?;
        T::execute(tx, "SELECT 1 FROM no_such_table".into()).await.unwrap_err();
        Ok(())
    });
    match ignoring.await {
        Ok(()) => assert_eq!(pending(&outbox).await, 1),
        Err(error) => {
            assert_eq!((T::Db::NAME, pending(&outbox).await), ("PostgreSQL", 0));
            let text = error.to_string();
            assert!(text.contains("refused") && text.contains("savepoint"), "{text}");
        }
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn postgres_a_failure_within_a_savepoint_commits_and_keeps_the_connection() {
    let stage = Stage::<PostgresTarget>::open().await.unwrap();
    let options = (*stage.pool.connect_options()).clone();
    let pool = PgPoolOptions::new().max_connections(1).connect_lazy_with(options);
    let builder = Outbox::builder(pool.clone()).config(stage.config.clone());
    let outbox = builder.handler(Ledger::default().keeper("books")).build().await.unwrap();
    let session: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&pool).await.unwrap();
    for number in 1..=3 {
        let work = outbox.transact(async |tx| {
            let mut inner = tx.begin().await?;
            raw_sql("SELECT 1 / 0").execute(&mut *inner).await.unwrap_err();
            inner.rollback().await?;
            Ok(outbox.schedule(tx, &placed("a", number)).await?)
        });
        work.await.unwrap();
        assert_eq!(pending(&outbox).await, u64::from(number));
    }
    let mut conn = pool.acquire().await.unwrap();
    assert!(!conn.is_in_transaction());
    let outside = raw_sql("SAVEPOINT probe").execute(&mut *conn).await.unwrap_err();
    assert_eq!(outside.as_database_error().unwrap().code().unwrap(), "25P01");
    let same: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut *conn).await.unwrap();
    assert_eq!(same, session);
    stage.erase().await;
}

/// InnoDB rolls back the whole transaction of a deadlock's victim, and then accepts its later statements and its `COMMIT`.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn mariadb_an_ignored_deadlock_is_an_error() {
    let stage = Stage::<MariaDbTarget>::open().await.unwrap();
    let outbox = stage.outbox([Ledger::default().keeper("books")]).await;
    let table = qualifier(&stage.tables) + "account";
    stage.execute("CREATE TABLE {outbox}account (id INT PRIMARY KEY, credits INT)").await;
    stage.execute("INSERT INTO {outbox}account VALUES (1, 0), (2, 0)").await;
    let credit =
        |id| raw_sql(AssertSqlSafe(format!("UPDATE {table} SET credits = credits + 1 WHERE id = {id}")));
    let both = tokio::sync::Barrier::new(2);
    let transfer = async |first: u32, second: u32| {
        let work = outbox.transact(async |tx| {
            outbox.schedule(tx, &placed("a", first)).await?;
            credit(first).execute(&mut *tx).await?;
            tokio::time::timeout(Duration::from_secs(30), both.wait()).await?;
            drop(credit(second).execute(&mut *tx).await);
            Ok(outbox.schedule(tx, &placed("b", first)).await?)
        });
        u64::from(work.await.is_ok())
    };
    let (one, other) = tokio::join!(transfer(1, 2), transfer(2, 1));
    assert_eq!((one + other, pending(&outbox).await), (1, 2));
    stage.execute("DROP TABLE {outbox}account").await;
    stage.erase().await;
}

pub(crate) async fn a_session_keeps_its_autocommit<T: User + SqlTarget<Db = sqlx::MySql>>(stage: &Stage<T>) {
    let options = (*stage.pool.connect_options()).clone();
    let pool = MySqlPoolOptions::new().max_connections(1).connect_lazy_with(options);
    let builder = Outbox::builder(pool.clone()).config(stage.config.clone());
    let outbox = builder.handler(Ledger::default().keeper("books")).build().await.unwrap();
    let session = async || -> (u64, i64) {
        let query = "SELECT CONNECTION_ID(), CAST(@@autocommit AS SIGNED)";
        sqlx::query_as(query).fetch_one(&pool).await.unwrap()
    };
    for autocommit in ["SET autocommit = 1", "SET autocommit = 0"] {
        raw_sql(autocommit).execute(&pool).await.unwrap();
        let before = session().await;
        for last in ["DO 1", "SELECT * FROM no_such_table", "ROLLBACK"] {
            let work = outbox.transact(async |tx| {
                outbox.schedule(tx, &placed("a", 1)).await?;
                Ok(raw_sql(last).execute(tx).await?)
            });
            assert_eq!(
                (work.await.is_ok(), session().await),
                (last == "DO 1", before),
                "{autocommit}; {last}"
            );
        }
    }
    assert_eq!(pending(&outbox).await, 2);
}

/// `TRUNCATE` commits, like other DDL.
pub(crate) async fn only_what_precedes_a_truncate_is_stored<T: User + SqlTarget>(stage: &Stage<T>) {
    let outbox = stage.outbox([Ledger::default().keeper("books")]).await;
    let work = outbox.transact(async |tx| {
        outbox.schedule(tx, &placed("a", 1)).await?;
        T::execute(tx, format!("TRUNCATE {}archive", qualifier(&stage.tables))).await?;
        Ok(outbox.schedule_all(tx, &[placed("a", 2), placed("a", 3)]).await?)
    });
    assert!(matches!(work.await, Err(TransactionError::Commit(_))));
    assert_eq!(pending(&outbox).await, 1);
}

/// InnoDB ends the transaction of a deadlock's victim, and SQLite one that violates such a constraint. sqlx notices neither.
pub(crate) async fn nothing_is_scheduled_after_the_server_has_rolled_back<T: User + SqlTarget>(
    stage: &Stage<T>,
) {
    if T::Db::NAME == "PostgreSQL" {
        let (outbox, mut tx) =
            (stage.outbox([Ledger::default().keeper("books")]).await, T::begin(&stage.pool).await);
        T::execute(&mut tx, "SELECT 1 / 0".into()).await.unwrap_err();
        return assert!(outbox.schedule(&mut tx, &placed("a", 1)).await.is_err());
    }
    let outbox = stage.outbox([Ledger::default().keeper("books")]).await;
    stage.execute("CREATE TABLE {outbox}account (id INT PRIMARY KEY, credits INT)").await;
    stage.execute("INSERT INTO {outbox}account VALUES (1, 0), (2, 0)").await;
    let table = qualifier(&stage.tables) + "account";
    let credit = |id| format!("UPDATE {table} SET credits = credits + 1 WHERE id = {id}");
    let (mut one, mut other) = (T::begin(&stage.pool).await, T::begin(&stage.pool).await);
    T::execute(&mut one, credit(1)).await.unwrap();
    let (mut victim, mut survivor) = if T::Db::NAME == "SQLite" {
        T::execute(&mut one, format!("INSERT OR ROLLBACK INTO {table} VALUES (1, 0)")).await.unwrap_err();
        (one, other)
    } else {
        T::execute(&mut other, credit(2)).await.unwrap();
        let (first, _) = tokio::join!(T::execute(&mut one, credit(2)), T::execute(&mut other, credit(1)));
        if first.is_err() { (one, other) } else { (other, one) }
    };
    let event = placed("victim", 1);
    let errors = [
        outbox.schedule(&mut victim, &event).await.map(drop),
        outbox.debounce(&mut victim, &event, keylane::Debounce::new(Duration::from_secs(1))).await.map(drop),
        outbox.cancel_dedup_key(&mut victim, "victim", "reminder").await.map(drop),
    ];
    errors.into_iter().for_each(|error| assert!(error.is_err()));
    outbox.schedule(&mut survivor, &placed("survivor", 1)).await.unwrap();
    T::commit(survivor).await;
    // The work of `transact` may use another transaction, too.
    let within = outbox.transact(async |_| Ok(outbox.schedule(&mut victim, &event).await?)).await;
    assert!(matches!(within, Err(TransactionError::Work(_))), "{within:?}");
    drop(victim);
    assert_eq!(outbox.admin().counts().await.unwrap().records, [(Status::Pending, 1)]);
    stage.execute("DROP TABLE {outbox}account").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn mariadb_only_a_transaction_of_the_user_is_probed() {
    type T = MariaDbTarget;
    let stage = Stage::<T>::open().await.unwrap();
    let outbox = stage.outbox([Ledger::default().keeper("books")]).await;
    let probes = async |tx: &mut sqlx::MySqlConnection| {
        let savepoints = "SELECT CAST(variable_value AS SIGNED) FROM information_schema.session_status \
                          WHERE variable_name = 'Com_savepoint'";
        let before = T::number(tx, savepoints.into()).await;
        for _ in 0..2 {
            outbox
                .debounce(tx, &placed("a", 1), keylane::Debounce::new(Duration::from_secs(60)))
                .await
                .unwrap();
        }
        T::number(tx, savepoints.into()).await - before
    };
    assert_eq!(outbox.transact(async |tx| Ok(probes(tx).await)).await.unwrap(), 0);
    assert_eq!(probes(&mut *T::begin(&stage.pool).await).await, 2);
    stage.erase().await;
}
