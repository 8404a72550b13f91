//! The latency of quiet keys beside a backlog that does not fit into memory, with default settings.
//!
//! ```sh
//! cargo bench --bench isolation -- postgres://… [FACTOR]
//! ```
//!
//! `FACTOR` multiplies the backlogs. The tables have the prefix `keylane_isolation_` and stay in the database.

#![allow(clippy::print_stdout, reason = "it reports its figures")]

use std::time::Duration;

use keylane::{
    Config, GenericHandler, HandlerError, Outbox, RawEvent, Record, RecordTypes, Registration,
    ScheduleOptions,
    database::Database,
    handler::Rate,
    sqlx::{self, MySql, Postgres},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

const RUNS: usize = 3;
/// The quiet keys of a run get one record each, this far apart.
const QUIET: usize = 1_000;
const APART: Duration = Duration::from_millis(2);
const CALL: Duration = Duration::from_millis(5);
const HOT_KEYS: usize = 20;

/// A name, the handler of the backlog, its size, and the key of each record by its number and that size.
type Backlog = (&'static str, &'static str, usize, fn(usize, usize) -> usize);

const BACKLOGS: [Backlog; 4] = [
    ("none", "order", 0, |number, _| number),
    ("hot keys, interleaved", "order", 60_000, |number, _| number % HOT_KEYS),
    ("hot keys, one after another", "order", 60_000, |number, size| number * HOT_KEYS / size),
    ("a member limited to 50/s", "mail", 6_000, |number, _| number),
];

/// Reports when the call of a quiet key begins.
struct Handler(mpsc::UnboundedSender<(usize, Instant)>);

impl GenericHandler for Handler {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        if let Some(number) = record.delivery.key.strip_prefix("quiet-") {
            self.0.send((number.parse()?, Instant::now()))?;
        }
        sleep(CALL).await;
        Ok(())
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1).filter(|argument| !argument.starts_with("--"));
    let Some(url) = arguments.next() else {
        println!("skipped: this benchmark needs the URL of a PostgreSQL, MySQL or MariaDB database");
        return Ok(());
    };
    let factor: usize = arguments.next().map_or(Ok(1), |text| text.parse())?;
    let mut figures = [const { Vec::new() }; BACKLOGS.len()];
    for _ in 0..RUNS {
        for (p99s, (name, handler, size, key)) in figures.iter_mut().zip(BACKLOGS) {
            let (backlog, empty) = ((name, handler, size * factor, key), "TRUNCATE keylane_isolation_record");
            // The first run has no table to empty.
            if url.starts_with("postgres") {
                let pool = sqlx::PgPool::connect(&url).await?;
                drop(sqlx::raw_sql(empty).execute(&pool).await);
                p99s.push(p99::<Postgres>(pool, backlog).await?);
            } else {
                let pool = sqlx::MySqlPool::connect(&url).await?;
                drop(sqlx::raw_sql(empty).execute(&pool).await);
                p99s.push(p99::<MySql>(pool, backlog).await?);
            }
        }
    }
    for (mut p99s, (name, ..)) in figures.into_iter().zip(BACKLOGS) {
        p99s.sort_unstable();
        let [least, median, most] = [0, RUNS / 2, RUNS - 1].map(|at| p99s[at].as_millis());
        println!("{name}: p99 {median} ms ({least}–{most})");
    }
    Ok(())
}

/// The 99th percentile of the time from a quiet key's commit to its call.
async fn p99<DB: Database>(pool: DB::Pool, (_, slow, size, key): Backlog) -> anyhow::Result<Duration> {
    let (sender, mut calls) = mpsc::unbounded_channel();
    let handler = |id| Registration::generic(id, RecordTypes::types([id]), Handler(sender.clone()));
    let builder = Outbox::builder(pool).config(Config::default().table_prefix("keylane_isolation_"));
    let handlers = [handler("order"), handler("mail").rate(Rate::per_second(50))];
    let outbox = builder.handlers(handlers).group_handlers("all").build().await?;
    outbox.migrate().await?;
    let schedule = async |handler: &str, keys: Vec<String>| {
        let work = outbox.transact(async |tx| {
            for key in keys {
                outbox
                    .schedule_raw(tx, RawEvent::new(handler, key, "{}"), ScheduleOptions::default())
                    .await?;
            }
            Ok(())
        });
        work.await
    };
    schedule(slow, (0..size).map(|number| format!("busy-{}", key(number, size))).collect()).await?;
    let running = outbox.start().await?;
    let mut committed = Vec::new();
    for number in 0..QUIET {
        schedule("order", vec![format!("quiet-{number}")]).await?;
        committed.push(Instant::now());
        sleep(APART).await;
    }
    let mut waits = Vec::new();
    while waits.len() < QUIET
        && let Some((number, called)) = calls.recv().await
    {
        waits.push(called.saturating_duration_since(committed[number]));
    }
    running.shutdown().await;
    waits.sort_unstable();
    Ok(waits[QUIET * 99 / 100 - 1])
}
