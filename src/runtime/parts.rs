//! The parts of an outbox: the builder makes them, the outbox holds them, the runtime starts from them.

use std::{
    any::Any,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::watch,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use crate::{
    config::Config,
    database::Database,
    handler::{BoxFuture, Registry},
    model::{instance::InstanceId, name::Name},
    runtime::{
        running::Controls,
        schedules::{Declared, Ticker},
    },
    schedule::{Routes, ScheduleOptions, Scheduler},
    state::{
        ejection::last::Ejected,
        waiters::Waiters,
        wake::{notifications::Owned, owner::OwnerWake},
    },
    store::{
        Companion, Notifier, OptionalTable, PURGED_AT_ONCE, SchemaError, Store, StoreError, location_check,
    },
    support::commit_wake::CommitWake,
    telemetry::Observers,
};

pub(crate) struct Parts<DB: Database> {
    pub(crate) pool: DB::Pool,
    pub(crate) config: Config,
    pub(crate) store: Arc<dyn Store>,
    /// The store over the outbox's pool, if the workers have another pool. Both must lead to the same tables.
    pub(crate) own: Option<Arc<dyn Store>>,
    pub(crate) companion: Option<Arc<dyn Companion>>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) scheduler: Scheduler<DB>,
    pub(crate) periodic: Arc<[Declared]>,
    pub(crate) waiters: Waiters,
    pub(crate) observers: Observers,
    /// Cancelled by the service when the workers are to shut down.
    pub(crate) shutdown: CancellationToken,
    /// Whether the service has ever called `start`.
    pub(crate) started: AtomicBool,
}

/// The time after which an unused connection of the workers is closed.
const UNUSED_FOR: Duration = Duration::from_secs(10);

/// The longest pause before the first round of housekeeping, which purges. The time of the last purge is not stored, so
/// waiting a whole interval would let frequent restarts postpone it forever.
const FIRST_HOUSEKEEPING: Duration = Duration::from_secs(1);

/// What the workers of both modes work with.
pub(crate) struct WorkerParts {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) companion: Option<Arc<dyn Companion>>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) config: Config,
    pub(crate) wake: CommitWake,
    pub(super) owners: Arc<OwnerWake>,
    pub(super) ticker: Ticker,
    pub(crate) owned: Owned,
    pub(crate) ejected: Ejected,
    /// Fails unless the service's pool hands out a connection in time.
    pub(crate) check_pool: Box<dyn Fn() -> BoxFuture<'static, Result<(), StoreError>> + Send + Sync>,
    pub(crate) observers: Observers,
    /// Turns true when the workers are to shut down.
    pub(crate) stopped: watch::Receiver<bool>,
    /// Takes the id of the instance, whenever it has another one.
    pub(crate) announce: watch::Sender<InstanceId>,
    /// The paused handlers that observers were last told of.
    pub(crate) paused: watch::Sender<Vec<Name>>,
    /// Keeps the outbox alive for handlers that take it as state, even if the service has dropped its own.
    _outbox: Arc<dyn Any + Send + Sync>,
}

impl<DB: Database> Parts<DB> {
    pub(crate) async fn check_pool(&self) -> Result<(), SchemaError> {
        location_check::check_pool(self.own.as_deref().unwrap_or(&*self.store), &*self.store).await
    }

    /// Checks the tables of periodic events and shared rates, if this outbox has any.
    pub(crate) async fn check_optional_tables(&self) -> Result<(), SchemaError> {
        if !self.periodic.is_empty() {
            self.store.check_table(OptionalTable::Periodic).await?;
        }
        if self.registry.entries().any(|entry| entry.shared_rate.is_some()) {
            self.store.check_table(OptionalTable::Rate).await?;
        }
        Ok(())
    }

    fn ticker(self: &Arc<Self>) -> Ticker {
        let parts = Arc::clone(self);
        let records_of = move |event| -> BoxFuture<'static, _> {
            let parts = Arc::clone(&parts);
            Box::pin(async move { parts.scheduler.records_of(event, &ScheduleOptions::new()).await })
        };
        Ticker::new(Arc::clone(&self.periodic), Box::new(records_of))
    }

    /// The parts of workers, and what controls the workers.
    pub(crate) fn for_workers(self: &Arc<Self>) -> (WorkerParts, Controls) {
        // What runs in paused time, which only a runtime of one thread has, is repeatable without threads only.
        if self.store.own_thread() || Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread {
            self.observers.separate();
        }
        let (stop, stopped) = watch::channel(false);
        let (announce, instance) = watch::channel(InstanceId::generate());
        let (pool, limit) = (self.pool.clone(), self.config.database.call_timeout);
        let OwnerWake { owned, wake, .. } = &*self.scheduler.owners;
        let parts = WorkerParts {
            store: Arc::clone(&self.store),
            companion: self.companion.clone(),
            registry: Arc::clone(&self.registry),
            routes: Arc::clone(&self.scheduler.routes),
            config: self.config.clone(),
            wake: wake.clone(),
            owners: Arc::clone(&self.scheduler.owners),
            ticker: self.ticker(),
            owned: Arc::clone(owned),
            ejected: Ejected::default(),
            check_pool: Box::new(move || {
                let pool = pool.clone();
                Box::pin(async move { DB::check_pool(&pool, limit).await })
            }),
            observers: self.observers.clone(),
            stopped,
            announce,
            paused: watch::Sender::default(),
            _outbox: Arc::clone(self) as _,
        };
        let controls = Controls {
            token: self.shutdown.clone(),
            stop,
            instance,
            owned: Arc::clone(owned),
            ejected: Arc::clone(&parts.ejected),
            wake: wake.clone(),
            poll_interval: self.config.delivery.poll_interval,
        };
        (parts, controls)
    }
}

impl WorkerParts {
    /// The notifier of a session, through which commits are announced for as long as it is kept.
    pub(crate) fn notifier_of(&self, session: &dyn Store) -> Option<Arc<dyn Notifier>> {
        let (announcer, notifier) = (self.owners.announcer.as_ref()?, session.notifier()?);
        announcer.prefer(&notifier);
        Some(notifier)
    }

    /// How long a call may hold a partition that is to be handed over. Crash tracking ends after the same time.
    pub(crate) fn longest_hold(&self) -> Duration {
        self.config.cluster.handover_timeout.saturating_sub(self.config.database.call_timeout)
    }

    /// Returns when the time limit of a shutdown has passed since the workers were told to stop.
    pub(crate) async fn overtime(&self) {
        if self.stopped.clone().wait_for(|stop| *stop).await.is_err() {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(self.config.cluster.graceful_shutdown_timeout).await;
    }

    /// Closes the connections of a session that were not used for long, and those of the service's own calls.
    pub(crate) async fn close_unused(&self, of_session: &dyn Store) {
        of_session.close_idle(UNUSED_FOR).await;
        self.store.close_idle(UNUSED_FOR).await;
    }

    /// Closes all connections. The outbox may live on and schedule.
    pub(crate) async fn close_all(&self) {
        self.store.close_idle(Duration::ZERO).await;
    }

    /// The pause before a round of housekeeping.
    pub(crate) fn housekeeping_pause(&self, is_first: bool) -> Duration {
        // A round confirms the list as of the round before. If that got too old, producers would open a connection to read it.
        let pause = self.config.schedule.route_refresh * 2 / 5;
        if is_first { pause.min(FIRST_HOUSEKEEPING) } else { pause }
    }

    /// Purges old rows. Returns the time of the next purge.
    pub(crate) async fn purge(&self, store: &dyn Store) -> Instant {
        let (began, retention) = (Instant::now(), &self.config.retention);
        match store.purge(retention.completed_for, retention.dedup_for).await {
            Ok(purged) if purged >= PURGED_AT_ONCE => return began,
            Ok(_) => {}
            Err(error) => self.report(&error),
        }
        if let Some(companion) = &self.companion {
            let ids = self.registry.entries().flat_map(|entry| entry.aliases.iter().chain([&entry.id]));
            companion.purge(ids.cloned().collect()).await.unwrap_or_else(|error| self.report(&error));
        }
        began + retention.purge_interval
    }

    pub(crate) fn report(&self, error: &StoreError) {
        self.observers.emit(error.signal());
    }
}
