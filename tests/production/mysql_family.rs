//! Locks, privileges and migrations on MariaDB and MySQL.

use std::sync::Arc;

use keylane::{
    Delivery, HandlerError, Outbox, Registration, RetryPolicy, Signal, TransactionalHandler,
    admin::{Filter, Status},
};
use sqlx::{AssertSqlSafe, MySql, MySqlConnection, MySqlPool, raw_sql};
use tokio::sync::{Notify, Semaphore};

use crate::{
    ledger::{Ledger, Placed, placed},
    recorder::{bounded, eventually},
    stage::{Stage, until_count},
    target::SqlTarget,
    user::qualifier,
};

/// Schedules from SQL and leaves the transaction open. Fails if it waits for a lock.
async fn open_producer<T: SqlTarget<Db = MySql>>(stage: &Stage<T>) -> MySqlConnection {
    let mut conn = T::connection(&stage.pool).await;
    let call = format!(
        r#"SET innodb_lock_wait_timeout = 3; BEGIN;
           CALL {}schedule('order.placed', 'a', '{{"key":"a","number":1}}', NULL, NULL)"#,
        qualifier(&stage.tables)
    );
    T::execute(&mut conn, call).await.unwrap();
    conn
}

pub(crate) async fn an_open_sql_producer_does_not_block_a_start<T: SqlTarget<Db = MySql>>(
    stage: &mut Stage<T>,
) {
    let ledger = Ledger::default();
    let outbox = stage.outbox([ledger.keeper("books")]).await;
    outbox.publish_handlers().await.unwrap();
    let _open = open_producer(stage).await;
    let running = bounded("the start", outbox.start()).await.unwrap();
    T::execute(&mut open_producer(stage).await, "COMMIT".to_owned()).await.unwrap();
    ledger.until_done(1).await;
    running.shutdown().await;
}

pub(crate) async fn a_new_handler_does_not_block_sql_producers<T: SqlTarget<Db = MySql>>(
    stage: &mut Stage<T>,
) {
    let ledger = Ledger::default();
    stage.config.database.call_timeout = std::time::Duration::from_secs(10);
    stage.outbox([ledger.keeper("books")]).await.publish_handlers().await.unwrap();
    let outbox = stage.outbox([ledger.keeper("books"), ledger.keeper("mail")]).await;
    let open = open_producer(stage).await;
    let business = async {
        let ends_a_try =
            |signal: &Signal| matches!(signal, Signal::StoreFailed { .. } | Signal::Joined { .. });
        while stage.signals.count(ends_a_try) == 0 {
            T::execute(&mut open_producer(stage).await, "ROLLBACK".to_owned()).await.unwrap();
        }
        drop(open);
    };
    let (running, ()) = tokio::join!(bounded("the start", outbox.start()), business);
    assert_eq!(stage.store().routes().await.unwrap().len(), 2);
    running.unwrap().shutdown().await;
}

pub(crate) async fn a_migration_names_the_missing_privilege_and_resumes<T: SqlTarget<Db = MySql>>(
    stage: &mut Stage<T>,
) {
    let name = stage.unique();
    let grant = |privileges| format!("GRANT {privileges} ON {name}.* TO {name}");
    stage.execute(&format!("CREATE DATABASE {name}; CREATE USER {name} IDENTIFIED BY 'secret'")).await;
    stage.execute(&grant("SELECT, INSERT, UPDATE, DELETE, CREATE, ALTER, INDEX")).await;
    let options = (*stage.pool.connect_options()).clone().username(name).password("secret").database(name);
    let outbox = Outbox::builder(MySqlPool::connect_lazy_with(options)).build().await.unwrap();
    for _ in 0..2 {
        let error = outbox.migrate().await.unwrap_err().to_string();
        assert!(error.contains("CREATE ROUTINE") && !error.contains("_sqlx_migrations"), "{error}");
    }
    stage.execute(&grant("CREATE ROUTINE, ALTER ROUTINE")).await;
    outbox.migrate().await.unwrap();
    outbox.check().await.unwrap();
    stage.execute(&format!("CALL {name}.outbox_partition_of('order-1', @partition)")).await;
    stage.execute(&format!("DROP USER {name}; DROP DATABASE {name}")).await;
}

/// Each migration is left as a killed process leaves it: its statements have run, but it is not marked done.
pub(crate) async fn an_interrupted_migration_resumes<T: SqlTarget<Db = MySql>>(stage: &mut Stage<T>) {
    stage.execute("UPDATE {outbox}migration SET success = FALSE WHERE version > 1").await;
    stage.execute("UPDATE {outbox}meta SET schema_version = 2").await;
    stage.execute("ALTER TABLE {outbox}record DROP COLUMN lock_crashes").await;
    let outbox = stage.outbox([]).await;
    outbox.migrate().await.unwrap();
    outbox.check().await.unwrap();
}

pub(crate) async fn a_table_without_transactions_is_refused<T: SqlTarget<Db = MySql>>(stage: &mut Stage<T>) {
    stage.execute("ALTER TABLE {outbox}fence ENGINE = MyISAM").await;
    let outbox = stage.outbox([]).await;
    let error = outbox.check().await.unwrap_err().to_string();
    stage.execute(error.split('`').nth(1).expect(&error)).await;
    outbox.check().await.unwrap();
}

/// Locks the last account, and writes to the journal once the test lets it.
#[derive(Clone)]
struct Booking {
    tables: String,
    has_locked: Arc<Notify>,
    may_write: Arc<Semaphore>,
}

impl TransactionalHandler<MySql> for Booking {
    type Event = Placed;

    async fn handle(&self, _: Placed, tx: &mut MySqlConnection, _: &Delivery) -> Result<(), HandlerError> {
        let lock = format!("SELECT id FROM {}account WHERE id = 100 FOR UPDATE", self.tables);
        sqlx::query(AssertSqlSafe(lock)).execute(&mut *tx).await?;
        self.has_locked.notify_one();
        drop(self.may_write.acquire().await);
        let write = format!("INSERT INTO {}journal (account) SELECT 0", self.tables);
        sqlx::query(AssertSqlSafe(write)).execute(tx).await?;
        Ok(())
    }
}

/// MariaDB reports it as error 1467. With `innodb_autoinc_lock_mode = 2` there is no such lock.
pub(crate) async fn a_deadlock_on_the_auto_increment_lock_costs_no_attempt<T: SqlTarget<Db = MySql>>(
    stage: &mut Stage<T>,
) {
    let (tables, ids) = (qualifier(&stage.tables), Vec::from_iter((1..=100).map(|id| format!("({id})"))));
    stage.execute("CREATE TABLE {outbox}account (id INT PRIMARY KEY)").await;
    stage.execute("CREATE TABLE {outbox}journal (id SERIAL PRIMARY KEY, account INT)").await;
    stage.execute(&format!("INSERT INTO {tables}account VALUES {}", ids.join(", "))).await;
    let booking = Booking {
        tables: tables.clone(),
        has_locked: Arc::default(),
        may_write: Arc::new(Semaphore::new(0)),
    };
    let handler = Registration::transactional("booking", booking.clone()).retry(RetryPolicy::never());
    let (outbox, running) = stage.run([handler]).await;
    outbox.transaction(async |tx| outbox.schedule(tx, &placed("a", 1)).await).await.unwrap();
    bounded("the handler's lock", booking.has_locked.notified()).await;

    let mut observer = T::connection(&stage.pool).await;
    raw_sql("SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED").execute(&mut observer).await.unwrap();
    let mut journal =
        async || T::number(&mut observer, format!("SELECT count(*) FROM {tables}journal")).await;
    let batch_job =
        stage.execute("INSERT INTO {outbox}journal (account) SELECT id FROM {outbox}account FOR UPDATE");
    let deadlock = async {
        eventually("the batch job to wait", async || (journal().await == 99).then_some(())).await;
        booking.may_write.add_permits(1);
    };
    tokio::join!(batch_job, deadlock);
    until_count(&outbox, Status::Pending, 0).await;
    running.shutdown().await;
    let failed = outbox.admin().failed(&Filter::all(), 0, 1).await.unwrap().pop();
    assert_eq!((failed.and_then(|record| record.last_error), journal().await), (None, 101));
}
