//! Drains a backlog of no-op jobs with Keylane and with River, in alternating runs on PostgreSQL:
//! `cargo run --release --manifest-path benches/river/Cargo.toml -- URL [RECORDS] [RUNS]`.
//!
//! A run lasts from the start of the worker until the database holds no unfinished row. The tables are in a new schema,
//! `keylane_river_bench`, which is dropped afterward.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use keylane::{
    Completed, Config, HandlerError, Outbox, OutboxEvent, State, handlers, outbox_handler,
    sqlx::{self, PgPool, postgres::PgConnectOptions},
};
use riverqueue::{
    BoxError, Client, Job, JobArgs, QueueConfig, WorkContext, WorkOutcome, Workers, migrate::PostgresMigrator,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

type Result<T> = std::result::Result<T, BoxError>;
type Calls = Arc<AtomicUsize>;

const KEYS: usize = 10_000;

/// About 200 bytes of JSON.
#[derive(Clone, Deserialize, JobArgs, OutboxEvent, Serialize)]
#[river(kind = "placed")]
#[outbox(record_type = "placed", key = "order-{key}")]
struct Placed {
    key: usize,
    text: String,
}

#[derive(Clone, Copy)]
enum Subject {
    Keylane,
    /// Does as River does: keeps completed rows, and waits for each commit to be durable.
    KeylaneKeeping,
    /// River has no default for its workers, so it gets Keylane's concurrency.
    River,
    /// The shortest cooldown that River accepts, and this many workers.
    RiverTuned(usize),
}

const SUBJECTS: [(&str, Subject); 5] = [
    ("Keylane, default", Subject::Keylane),
    ("Keylane, rows kept, durable", Subject::KeylaneKeeping),
    ("River, default, 256 workers", Subject::River),
    ("River, tuned, 2,000 workers", Subject::RiverTuned(2_000)),
    ("River, tuned, 10,000 workers", Subject::RiverTuned(10_000)),
];

#[outbox_handler(id = "count")]
async fn count(_: Placed, State(calls): State<Calls>) -> std::result::Result<(), HandlerError> {
    calls.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let url: PgConnectOptions = arguments.next().ok_or("usage: URL [RECORDS] [RUNS]")?.parse()?;
    let mut number = |default: usize| arguments.next().map_or(Ok(default), |text| text.parse());
    let (records, runs) = (number(50_000)?.max(10), number(3)?.max(1));
    let url = url.options([("search_path", "keylane_river_bench")]);
    let mut rates = SUBJECTS.map(|_| Vec::new());
    for _ in 0..runs {
        for ((_, subject), rates) in SUBJECTS.iter().zip(&mut rates) {
            let pool = PgPool::connect_with(url.clone()).await?;
            sqlx::raw_sql("CREATE SCHEMA keylane_river_bench").execute(&pool).await?;
            let rate = measure(&pool, *subject, records).await;
            sqlx::raw_sql("DROP SCHEMA keylane_river_bench CASCADE").execute(&pool).await?;
            rates.push(rate?);
        }
    }
    for ((name, _), own) in SUBJECTS.iter().zip(&rates) {
        let ratios = rates[0].iter().zip(own).map(|(keylane, own)| keylane / own).collect();
        println!("{name:30} {} records/s; Keylane / this: {}", spread(own.clone(), 0), spread(ratios, 1));
    }
    Ok(())
}

/// The median and the range.
fn spread(mut values: Vec<f64>, digits: usize) -> String {
    values.sort_by(f64::total_cmp);
    let [median, least, most] = [values.len() / 2, 0, values.len() - 1].map(|at| values[at]);
    format!("{median:.digits$} ({least:.digits$}–{most:.digits$})")
}

/// Returns records per second.
async fn measure(pool: &PgPool, subject: Subject, records: usize) -> Result<f64> {
    // River's default cooldown makes it slow, at a steady rate.
    let records = if matches!(subject, Subject::River) { records / 10 } else { records };
    let events =
        Vec::from_iter((0..records).map(|number| Placed { key: number % KEYS, text: "x".repeat(180) }));
    let (calls, mut config) = (Calls::default(), Config::default());
    let took = match subject {
        Subject::Keylane => keylane(pool, config, &events, &calls).await?,
        Subject::KeylaneKeeping => {
            config.retention.completed = Completed::Keep;
            config.database.async_settle = false;
            keylane(pool, config, &events, &calls).await?
        }
        Subject::River => river(pool, QueueConfig::new(256), &events, &calls).await?,
        Subject::RiverTuned(workers) => {
            let queue = QueueConfig::new(workers).with_fetch_cooldown(riverqueue::FETCH_COOLDOWN_MIN);
            river(pool, queue, &events, &calls).await?
        }
    };
    match calls.load(Ordering::Relaxed) {
        calls if calls == records => Ok(records as f64 / took.as_secs_f64()),
        calls => Err(format!("{calls} calls for {records} records").into()),
    }
}

async fn keylane(pool: &PgPool, config: Config, events: &[Placed], calls: &Calls) -> Result<Duration> {
    let builder = Outbox::builder(pool.clone()).config(config).state(Arc::clone(calls));
    let outbox = builder.handlers(handlers![count]).build().await?;
    outbox.migrate().await?;
    for some in events.chunks(1_000) {
        outbox.transaction(async |tx| outbox.schedule_all(tx, some).await).await?;
    }
    sqlx::raw_sql("VACUUM ANALYZE outbox_record").execute(pool).await?;
    let started = Instant::now();
    let running = outbox.start().await?;
    let took =
        drained(pool, "SELECT EXISTS (SELECT FROM outbox_record WHERE status = 0)", events.len(), calls)
            .await?;
    running.shutdown().await;
    Ok(took - started)
}

async fn river(pool: &PgPool, queue: QueueConfig, events: &[Placed], calls: &Calls) -> Result<Duration> {
    PostgresMigrator::new(pool.clone()).migrate_up().await?;
    let (mut workers, counted) = (Workers::new(), Arc::clone(calls));
    workers.add_fn(move |_: WorkContext, _: Job<Placed>| {
        counted.fetch_add(1, Ordering::Relaxed);
        async { Result::Ok(WorkOutcome::Complete) }
    })?;
    let client = Client::builder(pool.clone()).workers(workers).queue("default", queue).build()?;
    for some in events.chunks(1_000) {
        client.insert_many(some.to_vec()).await?;
    }
    sqlx::raw_sql("VACUUM ANALYZE river_job").execute(pool).await?;
    let started = Instant::now();
    let mut running = client.start()?;
    let unfinished = "SELECT EXISTS (SELECT FROM river_job WHERE state IN ('available', 'running'))";
    let took = drained(pool, unfinished, events.len(), calls).await?;
    running.stop().await?;
    Ok(took - started)
}

/// Returns when the last outcome was written. The database is asked only after the last call.
async fn drained(pool: &PgPool, unfinished: &'static str, records: usize, calls: &Calls) -> Result<Instant> {
    let wait = async {
        loop {
            let asked = Instant::now();
            if calls.load(Ordering::Relaxed) >= records
                && !sqlx::query_scalar(unfinished).fetch_one(pool).await?
            {
                return Ok(asked);
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(600), wait).await?
}
