//! The latency of quiet keys beside a backlog that does not fit into memory, with default settings.
//!
//! ```sh
//! cargo bench --bench isolation -- postgres://… [RECORDS]
//! ```
//!
//! Each run starts a new worker. The tables have the prefix `keylane_isolation_` and stay in the database.

#![allow(clippy::print_stdout, reason = "it reports its figures")]

use std::time::Duration;

use keylane::{
    Config, GenericHandler, HandlerError, Outbox, OutboxEvent, RawEvent, Record, RecordTypes, Registration,
    ScheduleOptions,
    database::Database,
    handler::Rate,
    sqlx::{self, MySql, Postgres},
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc,
    time::{Instant, interval, sleep},
};

const RUNS: usize = 3;
/// The quiet keys of a run get one order each, this far apart.
const QUIET: usize = 800;
const APART: Duration = Duration::from_millis(10);
const CALL: Duration = Duration::from_millis(5);
const HOT_KEYS: usize = 20;
const HOT_RECORDS: usize = 200_000;

/// Why the mails wait.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Backlog {
    None,
    /// Their handler is limited to 50/s, and is in one group with that of the orders.
    ThrottledMember,
    ThrottledHandler,
    PausedHandler,
    /// They have few keys, one after another.
    HotKeys,
}

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "mail", key = "busy-{key}")]
struct Mail {
    key: usize,
}

/// Reports when a call begins, with the number of its key if that is a quiet one.
struct Handler(mpsc::UnboundedSender<(Option<usize>, Instant)>);

impl GenericHandler for Handler {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        let number = record.delivery.key.strip_prefix("quiet-").map(str::parse).transpose()?;
        self.0.send((number, Instant::now()))?;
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
    let size: usize = arguments.next().map_or(Ok(200_000), |text| text.parse())?;
    let many_keys = [Backlog::ThrottledMember, Backlog::ThrottledHandler, Backlog::PausedHandler];
    let tables: [(&[Backlog], usize, usize); 3] = [
        (&[Backlog::None], 0, 1),
        (&[Backlog::HotKeys], HOT_RECORDS, HOT_RECORDS / HOT_KEYS),
        (&many_keys, size, 1),
    ];
    for (backlogs, size, per_key) in tables {
        let mails = Vec::from_iter((0..size).map(|number| Mail { key: number / per_key }));
        // The first run has no table to empty.
        let empty = sqlx::raw_sql("TRUNCATE keylane_isolation_record");
        if url.starts_with("postgres") {
            let pool = sqlx::PgPool::connect(&url).await?;
            drop(empty.execute(&pool).await);
            report::<Postgres>(&pool, backlogs, &mails).await?;
        } else {
            let pool = sqlx::MySqlPool::connect(&url).await?;
            drop(empty.execute(&pool).await);
            report::<MySql>(&pool, backlogs, &mails).await?;
        }
    }
    Ok(())
}

async fn report<DB: Database>(
    pool: &DB::Pool,
    backlogs: &[Backlog],
    mut mails: &[Mail],
) -> anyhow::Result<()> {
    for backlog in backlogs {
        let mut runs = Vec::new();
        for _ in 0..RUNS {
            runs.push(run::<DB>(pool, *backlog, std::mem::take(&mut mails)).await?);
        }
        let [p50, p99, rate] = [0, 1, 2].map(|figure| {
            runs.sort_unstable_by_key(|run| run[figure]);
            format!("{} ({}–{})", runs[RUNS / 2][figure], runs[0][figure], runs[RUNS - 1][figure])
        });
        println!("{backlog:?}: p50 {p50} ms, p99 {p99} ms, {rate} mails/s");
    }
    Ok(())
}

/// The median and the 99th percentile of the milliseconds from an order's commit to its call, and the mails per second.
async fn run<DB: Database>(pool: &DB::Pool, backlog: Backlog, mails: &[Mail]) -> anyhow::Result<[u128; 3]> {
    let (sender, mut calls) = mpsc::unbounded_channel();
    let [order, mail] = ["order", "mail"]
        .map(|id| Registration::generic(id, RecordTypes::types([id]), Handler(sender.clone())));
    let handlers = match backlog {
        Backlog::ThrottledMember => [order.group("all"), mail.group("all").rate(Rate::per_second(50))],
        Backlog::ThrottledHandler => [order, mail.rate(Rate::per_second(50))],
        Backlog::PausedHandler => [order, mail],
        Backlog::None | Backlog::HotKeys => [order.group("all"), mail.group("all")],
    };
    let builder = Outbox::builder(pool.clone()).config(Config::default().table_prefix("keylane_isolation_"));
    let outbox = builder.handlers(handlers).build().await?;
    outbox.migrate().await?;
    outbox.publish_handlers().await?;
    for mails in mails.chunks(50_000) {
        outbox.transaction(async |tx| outbox.schedule_all(tx, mails).await).await?;
    }
    outbox.admin().resume_handler("mail").await?;
    if backlog == Backlog::PausedHandler {
        outbox.admin().pause_handler("mail").await?;
    }
    let running = outbox.start().await?;
    let (began, mut ticks, mut committed) = (Instant::now(), interval(APART), Vec::new());
    for number in 0..QUIET {
        ticks.tick().await;
        let order = RawEvent::new("order", format!("quiet-{number}"), "{}");
        outbox
            .transaction(async |tx| outbox.schedule_raw(tx, order, ScheduleOptions::default()).await)
            .await?;
        committed.push(Instant::now());
    }
    let (mut waits, mut sent) = (Vec::new(), 0);
    while waits.len() < QUIET
        && let Some((number, called)) = calls.recv().await
    {
        waits.extend(number.map(|number| called.saturating_duration_since(committed[number]).as_millis()));
        sent += u128::from(number.is_none());
    }
    let rate = sent * 1_000 / began.elapsed().as_millis();
    running.shutdown().await;
    waits.sort_unstable();
    Ok([waits[QUIET / 2], waits[QUIET * 99 / 100 - 1], rate])
}
