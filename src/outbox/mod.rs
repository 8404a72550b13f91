//! The outbox: the value that a service holds.

pub(crate) mod builder;
pub(crate) mod companion;
mod debounce;
mod deploy;
mod hooks;
mod periodic;
mod settled;
mod this;
mod transact;
mod url;

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, SystemTime},
};

use uuid::Uuid;

use crate::{
    admin::Admin,
    config::Config,
    database::Database,
    handler::ClassifiedError,
    model::record::{Named, OutboxEvent},
    runtime::{claiming, partitioned, parts::Parts, readiness::StartError, running::Running},
    schedule::{Caller, RawEvent, ScheduleError, ScheduleOptions, Scheduled},
    store::{Mode, StoreError},
    support::supervised::Address,
};

/// A handle to an outbox in one database.
///
/// Use it to [schedule](Self::schedule) events in your transactions, and to [start](Self::start) the workers that
/// deliver them. It is cheap to clone, and a process may have several outboxes.
pub struct Outbox<DB: Database> {
    pub(crate) inner: Arc<Parts<DB>>,
}

impl<DB: Database> std::fmt::Debug for Outbox<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox")
            .field("database", &DB::NAME)
            .field("table_prefix", &self.config().table_prefix)
            .finish_non_exhaustive()
    }
}

impl<DB: Database> Clone for Outbox<DB> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

/// An error of [`Outbox::transact`] or [`Outbox::transaction`].
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError<E> {
    /// The transaction could not be opened, and the work was not run.
    #[error("transaction could not begin: {0}")]
    Begin(StoreError),
    /// The work failed, and the transaction was rolled back.
    #[error("the work in the transaction failed: {0:#}")]
    Work(E),
    /// The commit failed or its reply was lost. If a deferred constraint has refused it, or the work has ignored a failed
    /// statement on PostgreSQL, the error's class is `Record` or `Duplicate`, and nothing is committed. Otherwise the transaction may be committed or not.
    #[error("{}: {}", transact::commit_outcome(.0), .0)]
    Commit(StoreError),
}

impl<E: ClassifiedError> ClassifiedError for TransactionError<E> {
    fn class(&self) -> Option<&'static str> {
        if let Self::Work(error) = self { error.class() } else { None }
    }

    fn is_permanent(&self) -> bool {
        matches!(self, Self::Work(error) if error.is_permanent())
    }

    fn retry_after(&self) -> Option<std::time::Duration> {
        if let Self::Work(error) = self { error.retry_after() } else { None }
    }

    fn is_unavailable(&self) -> bool {
        matches!(self, Self::Work(error) if error.is_unavailable())
    }
}

impl<DB: Database> Outbox<DB> {
    /// Schedules an event in your transaction. If the transaction commits, the event is delivered at least once,
    /// unless it is cancelled, expires or is discarded. Otherwise it is never delivered.
    ///
    /// Writes one record per handler of the type. Call [`wake`](Self::wake) after the commit; otherwise the
    /// record waits for the next poll.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let mut tx = pool.begin().await?;
    /// // Your own statements go here, on the same transaction.
    /// let scheduled = outbox.schedule(&mut tx, &OrderPlaced { id: 42 }).await?;
    /// tx.commit().await?;
    /// outbox.wake();
    /// assert_eq!(scheduled.records, 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ScheduleError`], before anything is written unless the database refused.
    ///
    /// # Cancel safety
    /// If the future is dropped, roll the transaction back.
    pub async fn schedule<E: OutboxEvent>(
        &self,
        conn: &mut DB::Connection,
        event: &E,
    ) -> Result<Scheduled, ScheduleError> {
        self.schedule_with(conn, event, ScheduleOptions::new()).await
    }

    /// Like [`schedule`](Self::schedule), with another key, headers, a due time, an event id or a dedup key.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let options = ScheduleOptions::new().trace_id("4bf92f35").dedup_key("request-17");
    /// outbox.transaction(async |tx| outbox.schedule_with(tx, &OrderPlaced { id: 42 }, options).await).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn schedule_with<E: OutboxEvent>(
        &self,
        conn: &mut DB::Connection,
        event: &E,
        options: ScheduleOptions,
    ) -> Result<Scheduled, ScheduleError> {
        self.schedule_raw(conn, RawEvent::encode(event)?, options).await
    }

    /// Like [`schedule`](Self::schedule), but delivers no earlier than `time` by the database's clock.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let morning = SystemTime::now() + Duration::from_secs(8 * 3_600);
    /// outbox.transaction(async |tx| outbox.schedule_at(tx, &OrderPlaced { id: 42 }, morning).await).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn schedule_at<E: OutboxEvent>(
        &self,
        conn: &mut DB::Connection,
        event: &E,
        time: SystemTime,
    ) -> Result<Scheduled, ScheduleError> {
        self.schedule_with(conn, event, ScheduleOptions::new().at(time)).await
    }

    /// Like [`schedule`](Self::schedule), but delivers after a delay by the database's clock.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let week = Duration::from_secs(7 * 24 * 3_600);
    /// outbox.transaction(async |tx| outbox.schedule_after(tx, &OrderPlaced { id: 42 }, week).await).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn schedule_after<E: OutboxEvent>(
        &self,
        conn: &mut DB::Connection,
        event: &E,
        delay: Duration,
    ) -> Result<Scheduled, ScheduleError> {
        self.schedule_with(conn, event, ScheduleOptions::new().after(delay)).await
    }

    /// Schedules many events in few statements, in the given order.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let orders = [41, 42, 43].map(|id| OrderPlaced { id });
    /// let scheduled = outbox.transaction(async |tx| outbox.schedule_all(tx, &orders).await).await?;
    /// assert_eq!(scheduled.len(), 3);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn schedule_all<'e, E: OutboxEvent>(
        &self,
        conn: &mut DB::Connection,
        events: impl IntoIterator<Item = &'e E>,
    ) -> Result<Vec<Scheduled>, ScheduleError> {
        self.schedule_all_with(conn, events, ScheduleOptions::new()).await
    }

    /// Schedules many events with the same options. A dedup key stands for the whole call.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let orders = [OrderPlaced { id: 1 }, OrderPlaced { id: 2 }];
    /// let later = ScheduleOptions::new().after(Duration::from_secs(60));
    /// outbox.transaction(async |tx| outbox.schedule_all_with(tx, &orders, later).await).await?;
    /// assert_eq!(outbox.admin().counts().await?.of(keylane::admin::Status::Delayed), 2);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`schedule_all`](Self::schedule_all), and [`ScheduleError::SharedEventId`].
    pub async fn schedule_all_with<'e, E: OutboxEvent>(
        &self,
        conn: &mut DB::Connection,
        events: impl IntoIterator<Item = &'e E>,
        options: ScheduleOptions,
    ) -> Result<Vec<Scheduled>, ScheduleError> {
        let events = events.into_iter().map(RawEvent::encode).collect::<Result<Vec<_>, _>>()?;
        let scheduler = &self.inner.scheduler;
        scheduler.schedule(&mut scheduler.on(conn), events, &options, Caller::Async).await
    }

    /// Schedules an encoded event.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let event = RawEvent::new("order.placed", "order-42", r#"{"id":42}"#);
    /// outbox.transaction(async |tx| outbox.schedule_raw(tx, event, ScheduleOptions::new()).await).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn schedule_raw(
        &self,
        conn: &mut DB::Connection,
        event: RawEvent,
        options: ScheduleOptions,
    ) -> Result<Scheduled, ScheduleError> {
        let scheduler = &self.inner.scheduler;
        scheduler
            .schedule(&mut scheduler.on(conn), vec![event], &options, Caller::Async)
            .await
            .map(Scheduled::only)
    }

    /// Cancels an event that is not due yet, in your transaction: if the transaction commits, the event is not
    /// delivered. Returns the number of cancelled records, one per handler.
    ///
    /// 0 means that there was nothing to cancel, and nothing is changed: the event is due, was tried before,
    /// was delivered, has failed, or was never scheduled under this key. If the event was scheduled with a
    /// dedup key, that key is freed once all events that share it are cancelled.
    ///
    /// If another transaction cancels the same event, the call waits
    /// for its end. In a transaction that is REPEATABLE READ, the default of MySQL and MariaDB, an event is not
    /// found if it was committed after the first read of the transaction.
    ///
    /// ```
    /// # use keylane::{Outbox, ScheduleError, memory::{Memory, MemoryConnection}};
    /// # async fn pay(
    /// #     outbox: &Outbox<Memory>,
    /// #     tx: &mut MemoryConnection,
    /// #     reminder: uuid::Uuid,
    /// # ) -> Result<(), ScheduleError> {
    /// // The key and the id of the event, as `schedule_after` has returned it.
    /// if outbox.cancel(tx, "order-42", reminder).await? == 0 {
    ///     // The reminder is under way, or was sent.
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// A [`ScheduleError`] about the key, the transaction or the database. Roll back after an error of the database:
    /// the records may already be deleted.
    pub async fn cancel(
        &self,
        conn: &mut DB::Connection,
        key: &str,
        event_id: Uuid,
    ) -> Result<u64, ScheduleError> {
        let scheduler = &self.inner.scheduler;
        scheduler.cancel(&mut scheduler.on(conn), key, Named::Event(event_id)).await
    }

    /// Like [`cancel`](Self::cancel), by the dedup key with which the event was scheduled for later.
    ///
    /// ```
    /// # use keylane::{Outbox, ScheduleError, memory::{Memory, MemoryConnection}};
    /// # async fn pay(outbox: &Outbox<Memory>, tx: &mut MemoryConnection) -> Result<(), ScheduleError> {
    /// outbox.cancel_dedup_key(tx, "order-42", "reminder-of-order-42").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`cancel`](Self::cancel).
    pub async fn cancel_dedup_key(
        &self,
        conn: &mut DB::Connection,
        key: &str,
        dedup_key: impl Into<String>,
    ) -> Result<u64, ScheduleError> {
        let scheduler = &self.inner.scheduler;
        scheduler.cancel(&mut scheduler.on(conn), key, Named::DedupKey(dedup_key.into())).await
    }

    /// Like [`cancel`](Self::cancel), for every event of type `E` under this key that is not due yet. Events of
    /// other types stay.
    ///
    /// To send one event after a series of changes, use [`debounce`](Self::debounce) instead. Cancelling waits for row locks, so
    /// transactions that cancel several keys in different orders can deadlock.
    ///
    /// ```
    /// # use keylane::{Outbox, OutboxEvent, ScheduleError, memory::{Memory, MemoryConnection}};
    /// #[derive(serde::Serialize, serde::Deserialize, OutboxEvent)]
    /// #[outbox(record_type = "payment.overdue", key = "order-{id}")]
    /// struct PaymentOverdue { id: i64 }
    ///
    /// # async fn pay(outbox: &Outbox<Memory>, tx: &mut MemoryConnection) -> Result<(), ScheduleError> {
    /// outbox.cancel_type::<PaymentOverdue>(tx, "order-42").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`cancel`](Self::cancel).
    pub async fn cancel_type<E: OutboxEvent>(
        &self,
        conn: &mut DB::Connection,
        key: &str,
    ) -> Result<u64, ScheduleError> {
        let scheduler = &self.inner.scheduler;
        scheduler.cancel(&mut scheduler.on(conn), key, Named::Type(E::RECORD_TYPE)).await
    }

    /// Runs work in a transaction of the pool, commits it and [wakes](Self::wake) the workers, including those of
    /// other processes if notifications are in use. The work has one type of error; to use `?` on several, call
    /// [`transact`](Self::transact).
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let order = OrderPlaced { id: 42 };
    /// outbox
    ///     .transaction(async |tx| {
    ///         tx.push_effect("INSERT INTO orders …"); // your own statements, on a real database
    ///         outbox.schedule(tx, &order).await
    ///     })
    ///     .await?;
    /// assert_eq!(pool.effects(), ["INSERT INTO orders …"]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`TransactionError`]; the work's own error rolls everything back. If that error has a type of its own
    /// (not `Box<dyn Error>`), `?` works on the result.
    ///
    /// # Cancel safety
    /// If it is dropped before the commit, nothing is written. Its connection counts against the pool's limit until the
    /// statement in flight has ended, for at most a minute, and is then closed.
    pub async fn transaction<T, E>(
        &self,
        work: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
    ) -> Result<T, TransactionError<E>> {
        // Work that schedules nothing does not need the list, and `schedule` reports a list that is missing.
        drop(self.load_handlers().await);
        let mut tx = DB::begin(&self.inner.pool).await.map_err(TransactionError::Begin)?;
        let work = Address::of::<DB::Connection>(&tx).during(work(&mut tx));
        let done = match self.inner.scheduler.automatic.left_out_of(work).await {
            Ok(done) => done,
            Err(error) => {
                DB::roll_back(tx);
                return Err(TransactionError::Work(error));
            }
        };
        DB::commit_intact(tx).await.map_err(TransactionError::Commit)?;
        self.wake();
        Ok(done)
    }

    /// Reads the list of published handlers, unless the cached one will stay valid for a while. Call it before `pool.begin()` if
    /// a pooler may have no connection to spare: otherwise `schedule` reads the list on a second connection while your
    /// transaction holds the first. [`transaction`](Self::transaction) and [`transact`](Self::transact) call it themselves.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// outbox.load_handlers().await?;
    /// let mut tx = pool.begin().await?;
    /// outbox.schedule(&mut tx, &OrderPlaced { id: 42 }).await?;
    /// tx.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The read has failed, and no list is cached.
    pub async fn load_handlers(&self) -> Result<(), StoreError> {
        let scheduler = &self.inner.scheduler;
        scheduler.routes.read_ahead(&*scheduler.store, scheduler.config.route_refresh).await
    }

    /// Wakes the workers of this process and, with `database.notifications`, those of other processes,
    /// because there may be work. The call is cheap: many calls count as one.
    ///
    /// It only saves time. Without it, `schedule` wakes the workers after about 4 ms, and again at doubling intervals for one
    /// poll interval, because it cannot see your commit.
    ///
    /// Call it in the task that has scheduled, and only the owners of those keys fetch. From any other task it wakes all
    /// workers. A transactional handler need not call it: its commit wakes the workers, unless it has scheduled in SQL or in
    /// another task.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let mut tx = pool.begin().await?;
    /// outbox.schedule(&mut tx, &OrderPlaced { id: 42 }).await?;
    /// tx.commit().await?;
    /// outbox.wake(); // after the commit: before it, there is nothing to find
    /// # Ok(())
    /// # }
    /// ```
    pub fn wake(&self) {
        let scheduler = &self.inner.scheduler;
        scheduler.owners.wake(scheduler.written.take());
    }

    /// Joins the cluster, unless the mode is claimed, and starts to deliver. If the database is unreachable, waits
    /// and tries again with growing pauses.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let running = outbox.start().await?;
    /// // … until the service ends …
    /// running.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`StartError`] for what waiting cannot fix.
    pub async fn start(&self) -> Result<Running, StartError> {
        self.inner.started.store(true, Ordering::Relaxed);
        match self.inner.config.mode {
            Mode::Partitioned => partitioned::start(&self.inner).await,
            Mode::Claimed => claiming::start(&self.inner).await,
        }
    }

    /// Returns a handle for inspecting the outbox and repairing its records.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// for instance in outbox.admin().instances(100).await? {
    ///     println!("{} owns {} partitions", instance.name, instance.partitions);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn admin(&self) -> Admin {
        let Parts { store, config, scheduler, .. } = &*self.inner;
        Admin {
            store: Arc::clone(store),
            table_prefix: config.table_prefix.clone(),
            retention: config.retention.clone(),
            monitoring: config.monitoring.clone(),
            stale_after: config.cluster.stale_instance_timeout,
            wake: scheduler.owners.wake.clone(),
            announcer: scheduler.owners.announcer.clone(),
        }
    }

    /// The settings of the outbox.
    pub fn config(&self) -> &Config {
        &self.inner.config
    }
}
