//! Workloads in which tenants share one handler. 200 quiet tenants schedule events beside the backlog of another.

use std::{
    ops::Range,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use keylane::{
    Config, GenericHandler, HandlerError, Outbox, OutboxEvent, RawEvent, Record, RecordTypes, Registration,
    ScheduleOptions, database::Database, handler::Rate,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, interval, sleep};

use super::{MAILS_AT_ONCE, PREFIX};

const QUIET_TENANTS: usize = 200;
const CONCURRENCY: usize = 32;
const CALL: Duration = Duration::from_millis(20);
const IMPORT: usize = 200_000;
const SECOND_BACKLOG: usize = 50_000;
const LASTS: Duration = Duration::from_secs(10);
/// An event that has not been called this long after the last commit counts with its wait so far.
const LAST_WAIT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Workload {
    TenantBacklog,
    /// The backlog arrives while the worker runs, right before the first quiet event.
    TenantImport,
    /// The calls of the backlog take 10 s.
    SlowTenant,
    /// Each quiet key gets three events, and all calls take 200 ms.
    TenantBursts,
    SecondBacklog,
    /// The second backlog has 50 keys.
    SecondBacklogOnFewKeys,
    /// The quiet events are for another member of the group, beside 5,000 tenants' mails at 10/s.
    ManyTenants,
    /// Calls do nothing, and the run lasts until the backlog has drained.
    TenantDrain,
}

impl Workload {
    pub(crate) const ALL: [Self; 8] = [
        Self::TenantBacklog,
        Self::TenantImport,
        Self::SlowTenant,
        Self::TenantBursts,
        Self::SecondBacklog,
        Self::SecondBacklogOnFewKeys,
        Self::ManyTenants,
        Self::TenantDrain,
    ];

    /// Whether it also runs without the setting. In the others, no quiet event would be delivered.
    pub(crate) fn has_baseline(self) -> bool {
        matches!(self, Self::ManyTenants | Self::TenantDrain)
    }

    fn mails(self, size: usize) -> Vec<Mail> {
        let of = |tenant: &str, numbers: Range<usize>, keys: usize| {
            Vec::from_iter(numbers.map(|number| Mail { key: format!("{tenant}/{}", number % keys) }))
        };
        let second =
            |keys| of("big", 0..IMPORT, IMPORT).into_iter().chain(of("second", 0..SECOND_BACKLOG, keys));
        match self {
            Self::TenantBacklog | Self::TenantDrain => of("big", 0..size, size),
            Self::TenantImport | Self::SlowTenant | Self::TenantBursts => of("big", 0..IMPORT, IMPORT),
            Self::SecondBacklog => second(SECOND_BACKLOG).collect(),
            Self::SecondBacklogOnFewKeys => second(50).collect(),
            Self::ManyTenants => {
                (0..5_000).flat_map(|tenant| of(&format!("big-{tenant}"), 0..10, 10)).collect()
            }
        }
    }

    fn call(self, is_quiet: bool) -> Duration {
        match self {
            Self::TenantDrain => Duration::ZERO,
            Self::TenantBursts => Duration::from_millis(200),
            Self::SlowTenant if !is_quiet => Duration::from_secs(10),
            _ => CALL,
        }
    }
}

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "mail", key = "{key}")]
struct Mail {
    key: String,
}

#[derive(Default)]
struct Calls {
    /// When each quiet event was called, with its number.
    quiet: Mutex<Vec<(usize, Instant)>>,
    of_backlogs: AtomicUsize,
    of_second: AtomicUsize,
}

impl Calls {
    fn quiet(&self) -> Vec<(usize, Instant)> {
        self.quiet.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

struct Handler(Workload, Arc<Calls>);

impl GenericHandler for Handler {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        let (Self(workload, calls), key) = (self, &record.delivery.key);
        let is_quiet = key.starts_with("quiet");
        if is_quiet {
            let call = (serde_json::from_slice(&record.payload)?, Instant::now());
            calls.quiet.lock().unwrap_or_else(PoisonError::into_inner).push(call);
        } else {
            calls.of_backlogs.fetch_add(1, Relaxed);
        }
        if key.starts_with("second") {
            calls.of_second.fetch_add(1, Relaxed);
        }
        let takes = workload.call(is_quiet);
        if !takes.is_zero() {
            sleep(takes).await;
        }
        Ok(())
    }
}

async fn worker<DB: Database>(
    pool: &DB::Pool,
    workload: Workload,
    has_tenants: bool,
    calls: &Arc<Calls>,
) -> anyhow::Result<Outbox<DB>> {
    let handler = |id| {
        let handler = Handler(workload, Arc::clone(calls));
        Registration::generic(id, RecordTypes::types([id]), handler).concurrency(CONCURRENCY)
    };
    let handlers = match workload {
        Workload::ManyTenants => {
            vec![handler("order").group("all"), handler("mail").group("all").rate(Rate::per_second(10))]
        }
        _ => vec![handler("mail")],
    };
    let mut config = Config::default().table_prefix(PREFIX);
    config.delivery.tenant_separator = has_tenants.then(|| "/".to_owned());
    let outbox = Outbox::builder(pool.clone()).config(config).handlers(handlers).build().await?;
    outbox.migrate().await?;
    outbox.publish_handlers().await?;
    outbox.admin().resume_handler("mail").await?;
    Ok(outbox)
}

/// Schedules the quiet tenants' events while `goes_on`. Returns when each was committed.
async fn schedule_quiet<DB: Database>(
    outbox: &Outbox<DB>,
    workload: Workload,
    goes_on: impl Fn() -> bool,
) -> anyhow::Result<Vec<Instant>> {
    let (per_key, apart) = if workload == Workload::TenantBursts { (3, 200) } else { (1, 20) };
    let record_type = if workload == Workload::ManyTenants { "order" } else { "mail" };
    let (mut ticks, mut committed) = (interval(Duration::from_millis(apart)), Vec::new());
    while goes_on() {
        ticks.tick().await;
        let first = committed.len();
        let key = format!("quiet-{}/{first}", first % QUIET_TENANTS);
        let scheduled = outbox.transaction(async |tx| {
            for number in first..first + per_key {
                let event = RawEvent::new(record_type, key.as_str(), number.to_string());
                outbox.schedule_raw(tx, event, ScheduleOptions::default()).await?;
            }
            anyhow::Ok(())
        });
        scheduled.await.map_err(|error| anyhow::anyhow!("{error}"))?;
        committed.resize(first + per_key, Instant::now());
    }
    Ok(committed)
}

/// One run on an empty table. Returns the median and the 99th percentile of the milliseconds from a quiet event's commit to
/// its call, the backlogs' calls per second, and the second backlog's part of those in percent.
pub(crate) async fn run<DB: Database>(
    pool: &DB::Pool,
    workload: Workload,
    size: usize,
    has_tenants: bool,
) -> anyhow::Result<[u128; 4]> {
    let (calls, mails) = (Arc::default(), workload.mails(size));
    let outbox = worker::<DB>(pool, workload, has_tenants, &calls).await?;
    let early = if workload == Workload::TenantImport { Some(outbox.start().await?) } else { None };
    for mails in mails.chunks(MAILS_AT_ONCE) {
        outbox.transaction(async |tx| outbox.schedule_all(tx, mails).await).await?;
    }
    let running = match early {
        Some(running) => running,
        None => outbox.start().await?,
    };
    let (began, before) = (Instant::now(), calls.of_backlogs.load(Relaxed));
    let goes_on = || match workload {
        Workload::TenantDrain => calls.of_backlogs.load(Relaxed) < mails.len(),
        _ => began.elapsed() < LASTS,
    };
    let committed = schedule_quiet(&outbox, workload, goes_on).await?;
    let (ended, sent) = (Instant::now(), (calls.of_backlogs.load(Relaxed) - before) as u128);
    let second = calls.of_second.load(Relaxed) as u128 * 100 / sent.max(1);
    while calls.quiet().len() < committed.len() && ended.elapsed() < LAST_WAIT {
        sleep(CALL).await;
    }
    let mut waits = Vec::from_iter(committed.iter().map(|at| at.elapsed().as_millis()));
    for (number, called) in calls.quiet() {
        waits[number] = called.saturating_duration_since(committed[number]).as_millis();
    }
    running.shutdown().await;
    waits.sort_unstable();
    let rate = sent * 1_000 / (ended - began).as_millis().max(1);
    Ok([waits[waits.len() / 2], waits[(waits.len() * 99).div_ceil(100) - 1], rate, second])
}
