//! One outbox with a producer and two replicas, and the checker's verdict on it.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    marker::PhantomData,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use keylane::{
    Config, Mode, Outbox, OutboxEvent, Registration, RetryPolicy, Running, ScheduleError, Signal,
    admin::Status, database::Database,
};
use keylane_checker::{Expect, Invariant, Journal, Judge, Truth, What, history};
use keylane_cluster_tests::{event::Step, journal::now};
use keylane_testkit::outbox::{
    recorder::{Recorder, eventually},
    target::{Pool, SqlTarget},
};
use sqlx::types::Uuid;
use tokio::time::{sleep, timeout};

use crate::replica::{Replica, Writer};

const KEYS: u32 = 7;
/// `first` and `second` form a group, except in claimed mode, which has no order.
const HANDLERS: [&str; 4] = ["first", "second", "plain", "writer"];
/// How long a client waits for a frozen server.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

/// Opens a new pool.
pub(crate) type Open<'a, T> = &'a dyn Fn() -> Pool<T>;

pub(crate) struct Workload<'a, T: SqlTarget> {
    open: Open<'a, T>,
    config: Config,
    producer: Outbox<T::Db>,
    replicas: Vec<Running>,
    file: PathBuf,
    journal: Arc<Journal>,
    signals: Recorder,
    /// The event of each step.
    events: RefCell<BTreeMap<i64, Uuid>>,
    transactions: Cell<u32>,
}

fn handlers<T: SqlTarget>(replica: &Replica, config: &Config) -> [Registration; 4] {
    HANDLERS.map(|id| match id {
        "writer" => {
            let (replica, prefix) = (replica.clone(), config.table_prefix.clone());
            Registration::transactional::<T::Db, _>(id, Writer::<T> { replica, prefix, target: PhantomData })
                .independent()
        }
        "first" | "second" if config.mode != Mode::Claimed => {
            Registration::typed(id, replica.clone()).group("both")
        }
        _ => Registration::typed(id, replica.clone()).independent(),
    })
}

impl<'a, T: SqlTarget> Workload<'a, T> {
    /// Timeouts have their defaults. There are no retries, so an attempt that a fault consumes fails its record.
    pub(crate) async fn start(open: Open<'a, T>, mode: Mode) -> Self {
        let prefix = crate::unique_prefix();
        let mut config = Config::default().table_prefix(&prefix);
        config.mode = mode;
        config.delivery.poll_interval = Duration::from_millis(200);
        config.retry = RetryPolicy::fixed(Duration::from_millis(50)).max_retries(0);
        let builder = || Outbox::builder(open()).config(config.clone());
        builder().build().await.unwrap().migrate().await.unwrap();
        let effects = format!("CREATE TABLE {prefix}effect (id SERIAL PRIMARY KEY, step BIGINT NOT NULL)");
        T::execute(&mut T::connection(&open()).await, effects).await.unwrap();

        let file = std::env::temp_dir().join(format!("keylane-{prefix}journal"));
        let journal = Arc::new(Journal::open(&file, "test", now).unwrap());
        let (signals, mut replicas) = (Recorder::default(), Vec::new());
        for _ in 0..2 {
            let replica = Replica {
                journal: Arc::clone(&journal),
                instance: Arc::default(),
                claimed: mode == Mode::Claimed,
            };
            let builder = builder().handlers(handlers::<T>(&replica, &config));
            let outbox = builder.observer(replica).observer(signals.clone()).build().await.unwrap();
            replicas.push(outbox.start().await.unwrap());
        }
        let producer = builder().build().await.unwrap();
        let (events, transactions) = Default::default();
        Self { open, config, producer, replicas, file, journal, signals, events, transactions }
    }

    pub(crate) fn tell(&self, what: What) {
        self.journal.tell(what).unwrap();
    }

    /// Schedules until it is dropped or `done` is set, whatever errors it meets.
    pub(crate) async fn produce(&self, done: &Cell<bool>) {
        while !done.get() {
            let number = self.transactions.replace(self.transactions.get() + 1);
            // Claimed mode promises no order, so no two of its events share a key.
            let key = |step| if self.config.mode == Mode::Claimed { step } else { fastrand::u32(..KEYS) };
            let steps = [0, 1, 2].map(|place| number * 3 + place).map(|step| Step { key: key(step), step });
            let (tx, mut committing) = (u64::from(number), false);
            let work = async |conn: &mut _| {
                for (step, scheduled) in steps.iter().zip(self.producer.schedule_all(conn, &steps).await?) {
                    let (event, key) = (scheduled.event_id, step.key().into_owned());
                    self.events.borrow_mut().insert(step.step.into(), event);
                    let handlers = HANDLERS.map(str::to_owned).into();
                    self.tell(What::Scheduling { call: 0, tx, event, key, handlers, delayed: false });
                }
                self.tell(What::Committing { tx });
                committing = true;
                Ok::<_, ScheduleError>(())
            };
            match timeout(PATIENCE, self.producer.transaction(work)).await {
                Ok(Ok(())) => self.tell(What::Committed { tx }),
                _ if committing => self.tell(What::CommitUnknown { tx }),
                _ => {}
            }
            sleep(Duration::from_millis(200)).await;
        }
    }

    async fn numbers(&self, sql: &str) -> Option<Vec<i64>> {
        let sql = sql.replace("{outbox}", &self.config.table_prefix);
        let mut tx = T::Db::begin(&(self.open)()).await.ok()?;
        T::numbers(&mut tx, sql).await.ok()
    }

    /// Waits until events that are scheduled from now on have had effects.
    pub(crate) async fn progress(&self) {
        let sql =
            format!("SELECT count(*) FROM {{outbox}}effect WHERE step >= {}", self.transactions.get() * 3);
        eventually("new effects", async || {
            sleep(Duration::from_millis(500)).await;
            (self.numbers(&sql).await?[0] >= 60).then_some(())
        })
        .await;
    }

    /// Waits until the outbox is empty, and judges its history.
    pub(crate) async fn verdict(mut self, failed_over: bool) {
        let outbox = Outbox::builder((self.open)()).config(self.config.clone()).build().await.unwrap();
        eventually("an empty outbox", async || {
            sleep(Duration::from_millis(500)).await;
            let counts = outbox.admin().counts().await.unwrap();
            assert_eq!(counts.of(Status::Failed), 0, "the fault consumed an attempt");
            counts.records.is_empty().then_some(())
        })
        .await;
        for replica in std::mem::take(&mut self.replicas) {
            replica.shutdown().await;
        }
        self.tell(What::Finished);
        for step in self.numbers("SELECT step FROM {outbox}effect").await.unwrap() {
            self.tell(What::Effect { event: self.events.borrow()[&step], handler: "writer".to_owned() });
        }
        self.judge();
        let changes = self.signals.count(|signal| matches!(signal, Signal::ServerChanged { .. }));
        assert_eq!(changes >= 2, failed_over, "{changes} server changes");
        let mut evictions = self.signals.all();
        evictions.retain(|signal| matches!(signal, Signal::Evicted { .. } | Signal::PeerEvicted { .. }));
        assert!(evictions.is_empty(), "{evictions:?}");
        std::fs::remove_file(&self.file).unwrap();
    }

    fn judge(&self) {
        let claimed = self.config.mode == Mode::Claimed;
        let grouped = HANDLERS[..2].iter().filter(|_| !claimed);
        let mut judge = Judge::new(Expect {
            truth: Truth::Calls,
            ownership: false,
            groups: grouped.map(|id| ((*id).to_owned(), "both".to_owned())).collect(),
            transactional: ["writer".to_owned()].into(),
            ..Expect::default()
        });
        let history = history::read([&self.file]).unwrap();
        let judged = history.iter().try_for_each(|event| judge.take(event)).and_then(|()| judge.finish());
        let report =
            judged.unwrap_or_else(|violation| panic!("{violation}\njournal: {}", self.file.display()));
        println!("{:?}: judged {:?}, reached {:?}", self.config.mode, report.judged, report.reached);
        for invariant in [Invariant::NoLoss, Invariant::FirstAttempts, Invariant::Effects] {
            assert!(report.judged.contains_key(&invariant), "{invariant} was not judged");
        }
    }
}
