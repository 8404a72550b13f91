//! Building an outbox: all settings and handlers are checked, and no connection is opened.

use std::sync::{Arc, Once, atomic::AtomicBool};

use tokio_util::sync::CancellationToken;

use self::{
    checks::{check_pool, check_timeouts, warn_of_no_retries},
    pool::PoolSource,
};
use crate::{
    config::{Config, ConfigError},
    database::{Database, Pool},
    handler::{
        Around, DeadLetterTable, Grouping, Registration, Registry, RegistryError, States,
        TransactionalBatchCall,
    },
    model::record::Headers,
    outbox::{Outbox, this::This},
    rules::outage::settings::CircuitBreaker,
    runtime::{parts::Parts, schedules::Declared},
    schedule::{DefaultHeaders, Routes, Scheduler},
    state::{
        waiters::Waiters,
        wake::{
            automatic::AutomaticWake,
            notifications::{Announcer, Owned},
            owner::OwnerWake,
        },
    },
    store::{OpenError, TransactionalRun},
    support::commit_wake::CommitWake,
    telemetry::{LogObserver, Observer, Observers, export},
};

mod checks;
mod defaults;
pub(super) mod pool;

/// Adds a companion's state, and returns its tables.
pub(super) type Attach<DB> = Box<
    dyn FnOnce(&<DB as Database>::Pool, &Config, &mut States) -> Option<Arc<dyn crate::store::Companion>>
        + Send
        + Sync,
>;

/// Why an outbox was not built.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// The configuration has problems.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The handlers have problems.
    #[error("handlers have {} problem(s): {}", .problems.len(), join(.problems))]
    Handlers {
        /// All problems, at least one.
        problems: Vec<RegistryError>,
    },
    /// The database cannot be used with these settings.
    #[error(transparent)]
    Database(#[from] OpenError),
    /// A [periodic event](OutboxBuilder::periodic) is invalid.
    #[error("the periodic event {name:?} is invalid: {problem}")]
    Periodic {
        /// Its name.
        name: String,
        /// The cause and its remedy.
        problem: String,
    },
}

crate::support::report::debug_as_display!(BuildError);

fn join(problems: &[RegistryError]) -> String {
    problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// Builds an [`Outbox`].
#[must_use = "finish with .build()"]
pub struct OutboxBuilder<DB: Database> {
    pool: PoolSource<DB>,
    worker_pool: Option<DB::Pool>,
    config: Config,
    circuit_breaker: Option<CircuitBreaker>,
    registrations: Vec<Registration>,
    grouping: Option<Grouping>,
    states: States,
    observers: Vec<Arc<dyn Observer>>,
    shutdown: CancellationToken,
    default_headers: Option<DefaultHeaders>,
    pub(super) around: Around<DB>,
    pub(super) periodic: Vec<Declared>,
    pub(super) companion: Option<Attach<DB>>,
}

impl<DB: Database> Outbox<DB> {
    /// Begins to build an outbox on a `PgPool`, `MySqlPool`, `SqlitePool` or
    /// [`MemoryPool`](crate::memory::MemoryPool).
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let outbox = Outbox::builder(MemoryPool::new()).handlers(handlers![send_mail]).build().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn builder<P: Pool<Database = DB>>(pool: P) -> OutboxBuilder<DB>
    where
        DB: Database<Pool = P>,
    {
        OutboxBuilder::new(PoolSource::Given(pool))
    }
}

impl<DB: Database> OutboxBuilder<DB> {
    pub(super) fn new(pool: PoolSource<DB>) -> Self {
        Self {
            pool,
            worker_pool: None,
            companion: None,
            config: Config::default(),
            circuit_breaker: None,
            registrations: Vec::new(),
            grouping: None,
            states: States::default(),
            observers: Vec::new(),
            shutdown: CancellationToken::new(),
            default_headers: None,
            around: Around::none(),
            periodic: Vec::new(),
        }
    }

    /// Sets all settings.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let mut config = Config::default();
    /// config.delivery.poll_interval = Duration::from_millis(250);
    /// let outbox = Outbox::builder(pool).config(config).build().await?;
    /// assert_eq!(outbox.config().delivery.poll_interval.as_millis(), 250);
    /// # Ok(())
    /// # }
    /// ```
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Gives the workers a pool with another address of the same database. Use it if the address of the
    /// outbox's pool leads through a pooler in transaction mode. The connections of the workers, of the
    /// heartbeat and of notifications, and all calls of the outbox outside of your transactions, take the
    /// options of this pool. Transactions (your own, those of [`Outbox::transaction`] and of transactional
    /// handlers) use the pool of the outbox.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let (through_pooler, direct) = (pool.clone(), pool); // two addresses of one database
    /// let outbox = Outbox::builder(through_pooler).worker_pool(direct).build().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn worker_pool(mut self, pool: DB::Pool) -> Self {
        self.worker_pool = Some(pool);
        self
    }

    /// Shares a value with handlers that take `State<T>`: one value per type, and exactly that type. If the
    /// type has parameters, name them where the value is made (`unbounded_channel::<Order>()`), because they
    /// cannot be inferred here. `State<Outbox<DB>>` needs no call: it is this outbox, unless you share another.
    ///
    /// ```
    /// # use keylane::{memory::MemoryPool, *};
    /// # #[derive(serde::Serialize, serde::Deserialize, OutboxEvent)]
    /// # #[outbox(record_type = "order.placed", key = "order-{id}")]
    /// # struct OrderPlaced { id: u64 }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// #[derive(Clone)]
    /// struct Sender(&'static str);
    ///
    /// #[outbox_handler(id = "mailer")]
    /// async fn send_mail(order: OrderPlaced, State(sender): State<Sender>) -> Result<(), std::io::Error> {
    ///     println!("from {}: order {} is placed", sender.0, order.id);
    ///     Ok(())
    /// }
    ///
    /// let builder = Outbox::builder(MemoryPool::new()).state(Sender("shop@example.org"));
    /// let outbox = builder.handlers(handlers![send_mail]).build().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn state<T: Clone + Send + Sync + 'static>(mut self, value: T) -> Self {
        self.states.insert(value);
        self
    }

    /// Adds one handler or fallback handler.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// struct Log;
    ///
    /// impl GenericHandler for Log {
    ///     async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
    ///         println!("{}: {} bytes", record.delivery.record_type, record.payload.len());
    ///         Ok(())
    ///     }
    /// }
    ///
    /// let log = Registration::generic("log", RecordTypes::all(), Log);
    /// let outbox = Outbox::builder(pool).handler(log).build().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn handler(mut self, registration: Registration) -> Self {
        self.registrations.push(registration);
        self
    }

    /// Adds handlers and fallback handlers; see [`handlers!`](crate::handlers).
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let outbox = Outbox::builder(pool).handlers(handlers![send_mail]).build().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn handlers(mut self, registrations: impl IntoIterator<Item = Registration>) -> Self {
        self.registrations.extend(registrations);
        self
    }

    /// Gives a [circuit breaker](crate::CircuitBreaker) to each handler that makes no choice of its own, unless its
    /// own retry policy has no retries. It takes precedence over `delivery.circuit_breaker` in the
    /// [`config`](Self::config), whichever is set first.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let builder = Outbox::builder(pool).circuit_breaker(keylane::CircuitBreaker::default());
    /// let outbox = builder.handlers(handlers![send_mail]).build().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn circuit_breaker(mut self, breaker: CircuitBreaker) -> Self {
        self.circuit_breaker = Some(breaker);
        self
    }

    /// Puts all handlers in one [group](Registration::group), including sinks and the others that the
    /// [default group](crate::handler::DEFAULT_GROUP) leaves out. A handler that names another group or is `independent`
    /// keeps its choice.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let outbox = Outbox::builder(pool).handlers(handlers![send_mail]).group_handlers("orders").build().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn group_handlers(mut self, group: impl Into<String>) -> Self {
        self.grouping = Some(Grouping::Group(group.into()));
        self
    }

    /// Gives each handler without a named group its own order per key, instead of forming the
    /// [default group](crate::handler::DEFAULT_GROUP). An event can then overtake an earlier one of another handler.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let outbox = Outbox::builder(pool).handlers(handlers![send_mail]).independent_handlers().build().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn independent_handlers(mut self) -> Self {
        self.grouping = Some(Grouping::Independent);
        self
    }

    /// Adds an observer of signals in addition to the log.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// struct Alarm;
    ///
    /// impl Observer for Alarm {
    ///     fn on(&self, signal: &Signal) {
    ///         if let Signal::RecordFailed { record, error, .. } = signal {
    ///             eprintln!("record {record} has failed: {error}");
    ///         }
    ///     }
    /// }
    ///
    /// let outbox = Outbox::builder(pool).observer(Alarm).handlers(handlers![send_mail]).build().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn observer(mut self, observer: impl Observer) -> Self {
        self.observers.push(Arc::new(observer));
        self
    }

    /// Gives each event the headers that this call returns when the event is scheduled, in the task that
    /// schedules it. A header of the same name in [`ScheduleOptions`](crate::ScheduleOptions) replaces it. Use it for
    /// headers of the task, such as the trace of a request: `keylane_web::event_headers`. If the call panics,
    /// `schedule` panics before anything is written.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// tokio::task_local!(static TRACE: String);
    ///
    /// let of_task = || TRACE.try_with(|trace| [("trace_id".to_owned(), trace.clone())].into()).unwrap_or_default();
    /// let outbox = Outbox::builder(pool).default_headers(of_task).handlers(handlers![send_mail]).build().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn default_headers(mut self, headers: impl Fn() -> Headers + Send + Sync + 'static) -> Self {
        self.default_headers = Some(Arc::new(headers));
        self
    }

    /// Shuts the workers down when the token is cancelled, as [`Running::shutdown`](crate::Running::shutdown)
    /// does. Use it for a service whose parts all listen to one token.
    /// [`Running::finished`](crate::Running::finished) waits for the end. After the cancellation, `start` does
    /// not wait for the database.
    ///
    /// ```
    /// # use keylane::{Finished, Outbox, Registration, memory::MemoryPool, tokio_util::sync::CancellationToken};
    /// # async fn run(mailer: Registration) -> Result<(), Box<dyn std::error::Error>> {
    /// let token = CancellationToken::new();
    /// let builder = Outbox::builder(MemoryPool::new()).handler(mailer);
    /// let running = builder.shutdown_on(token.clone()).build().await?.start().await?;
    /// token.cancel(); // by any part of the service
    /// assert!(matches!(running.finished().await, Finished::Shutdown { .. }));
    /// # Ok(())
    /// # }
    /// ```
    pub fn shutdown_on(mut self, token: CancellationToken) -> Self {
        self.shutdown = token;
        self
    }

    /// Checks the settings and handlers and builds the outbox. No connection is opened. It is async because it needs a
    /// runtime of tokio, on which it starts the task that notifies other processes of commits.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// let twice = Outbox::builder(pool).handlers(handlers![send_mail, send_mail]).build().await;
    /// assert!(matches!(twice.err(), Some(BuildError::Handlers { problems }) if problems.len() == 1));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`BuildError`] with all problems of its kind.
    pub async fn build(self) -> Result<Outbox<DB>, BuildError> {
        let Self { mut registrations, grouping, mut states, mut observers, mut config, worker_pool, .. } =
            self;
        let (this, dead_letters) = (This::new(), DeadLetterTable::default());
        states.insert(dead_letters.clone());
        states.provide(this.getter());
        self.around.apply(&mut registrations);
        config.delivery.circuit_breaker = self.circuit_breaker.or(config.delivery.circuit_breaker);
        config.validate()?;
        check_periodic(&self.periodic)?;
        for warning in config.delivery.lower_sizes() {
            tracing::warn!("{warning}");
        }
        let pool = self.pool.into_pool()?;
        let companion = self.companion.and_then(|attach| attach(&pool, &config, &mut states));
        let settings = config.store_settings();
        let defaults = defaults::defaults(&config, grouping);
        let ordered = defaults.ordered;
        let adopt = |call: &(dyn std::any::Any + Send + Sync)| -> Option<Arc<dyn TransactionalRun>> {
            let call = call.downcast_ref::<Arc<dyn TransactionalBatchCall<DB>>>()?;
            Some(DB::transactional(&pool, &settings, Arc::clone(call)))
        };
        let registry = Registry::build(registrations, states, &defaults, DB::NAME, &adopt)
            .map_err(|problems| BuildError::Handlers { problems })?;
        if ordered {
            check_timeouts(&config, &registry)?;
        }
        warn_of_no_retries(&registry);
        check_pool(&config, &registry, DB::pool_size(&pool))?;
        let own = worker_pool.as_ref().map(|_| DB::open(&pool, settings.clone())).transpose()?;
        let store = DB::open(worker_pool.as_ref().unwrap_or(&pool), settings.clone())?;
        dead_letters.open(&store);
        observers.insert(0, Arc::new(LogObserver::named(config.monitoring.name.as_deref())));
        let observers =
            Observers::new(observers.into_iter().chain(export::observer(config.label())).collect());
        let notifier = store.notifier().filter(|_| config.database.notifications);
        let announce = |notifier| Announcer::start(notifier, observers.clone());
        let announcer = notifier.and_then(announce).map(Arc::new);
        let (mode, has_one_writer) = (config.mode, store.has_one_writer());
        let (owned, wake, delayed) = (Owned::default(), CommitWake::default(), Default::default());
        let owners = Arc::new(OwnerWake { mode, has_one_writer, owned, announcer, wake, delayed });
        let scheduler = Scheduler {
            producer: DB::producer(&settings.tables),
            config: config.schedule.clone(),
            default_headers: self.default_headers,
            on_first_event: (Once::new(), this.start_reminder()),
            routes: Arc::new(Routes::new(registry.routes(), registry.aliases.clone())),
            store: Arc::clone(&store),
            named: DB::names_statements(&pool),
            written: Default::default(),
            automatic: AutomaticWake::new(Arc::clone(&owners), config.delivery.poll_interval),
            owners,
            has_checked_client: AtomicBool::new(false),
            on_early_deadline: Once::new(),
        };
        Ok(this.set(Parts {
            pool,
            config,
            store,
            own,
            companion,
            registry: Arc::new(registry),
            scheduler,
            periodic: self.periodic.into(),
            waiters: Waiters::default(),
            observers,
            shutdown: self.shutdown,
            started: AtomicBool::new(false),
        }))
    }
}

fn check_periodic(declared: &[Declared]) -> Result<(), BuildError> {
    for (at, Declared { periodic, .. }) in declared.iter().enumerate() {
        let name = periodic.name();
        let problem = if !crate::handler::is_valid_name(name) {
            Some("its name must have 1 to 128 letters, digits or ._-:/".to_owned())
        } else if declared[..at].iter().any(|other| other.periodic.name() == name) {
            Some("it is declared twice: give each schedule its own name".to_owned())
        } else {
            periodic.problem(std::time::SystemTime::now())
        };
        if let Some(problem) = problem {
            return Err(BuildError::Periodic { name: name.to_owned(), problem });
        }
    }
    Ok(())
}
