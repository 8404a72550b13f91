//! The latency of quiet keys beside a backlog, an import or a handover, and that of quiet tenants, with default settings.
//!
//! ```sh
//! cargo bench --bench isolation -- postgres://… [RECORDS [WORKLOAD...]]
//! ```
//!
//! Each run starts new workers. The tables have the prefix `keylane_isolation_` and stay in the database.

#![allow(clippy::print_stdout, reason = "it reports its figures")]

#[path = "isolation/tenants.rs"]
mod tenants;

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

const PREFIX: &str = "keylane_isolation_";
const RUNS: usize = 3;
/// The quiet keys of a run get one order each, this far apart.
const QUIET: usize = 800;
const APART: Duration = Duration::from_millis(10);
const CALL: Duration = Duration::from_millis(5);
const LONG_CALL: Duration = Duration::from_secs(10);
/// Beside long calls, orders arrive twice as fast and for 20 s.
const BESIDE_LONG_CALLS: usize = 4_000;
const AFTER_IMPORT: Duration = Duration::from_secs(8);
const MAILS_AT_ONCE: usize = 100_000;
const OPEN_RECORDS: usize = 300_000;
const DUE_PER_RECORDS: usize = 5;
/// Beside a backlog that fetches leave out, orders arrive for 24 s, which includes two searches for repaired records.
const BESIDE_EXCLUDED: usize = 2_400;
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
    /// Like the three above, but they are a fifth as many, were delayed, and are all due.
    DueMember,
    DueHandler,
    DuePaused,
    /// Their handler is paused, and orders arrive until an operator has discarded them all.
    Discard,
    /// They have few keys, one after another.
    HotKeys,
    /// Like `ThrottledMember`, but they arrive while the worker runs.
    Import,
    /// Like `ThrottledMember`, but PostgreSQL's statistics are taken while the first mails are uncommitted.
    StaleStatistics,
    /// Their transaction is still open.
    OpenImport,
    /// Three replicas start ten long calls per second.
    LongCalls,
    /// The same while a fourth joins.
    Join,
}

impl Backlog {
    const DUE: [Self; 3] = [Self::DueMember, Self::DueHandler, Self::DuePaused];
    /// A new worker passes these once before it finds what lies behind them.
    const EXCLUDED: [Self; 4] =
        [Self::ThrottledHandler, Self::PausedHandler, Self::DueHandler, Self::DuePaused];
}

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "mail", key = "busy-{key}")]
struct Mail {
    key: usize,
}

/// Reports when a call begins, with the number of its key if that is a quiet one.
struct Handler(mpsc::UnboundedSender<Call>, Duration);

type Call = (Option<usize>, Instant);

impl GenericHandler for Handler {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        let number = record.delivery.key.strip_prefix("quiet-").map(str::parse).transpose()?;
        self.0.send((number, Instant::now()))?;
        sleep(self.1).await;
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
    let named = Vec::from_iter(arguments);
    let many_keys = [Backlog::ThrottledMember, Backlog::ThrottledHandler, Backlog::PausedHandler];
    let tables: [(&[Backlog], usize, usize); 8] = [
        (&[Backlog::None, Backlog::LongCalls, Backlog::Join], 0, 1),
        (&[Backlog::HotKeys], HOT_RECORDS, HOT_RECORDS / HOT_KEYS),
        (&many_keys, size, 1),
        (&Backlog::DUE, size / DUE_PER_RECORDS, 1),
        (&[Backlog::Discard], size, 1),
        (&[Backlog::Import], size, 1),
        (if url.starts_with("postgres") { &[Backlog::StaleStatistics] } else { &[] }, size, 1),
        (&[Backlog::OpenImport], OPEN_RECORDS, 1),
    ];
    for (backlogs, size, per_key) in tables {
        let mails = Vec::from_iter((0..size).map(|number| Mail { key: number / per_key }));
        let mut is_filled = false;
        for backlog in backlogs.iter().filter(|it| named.is_empty() || named.contains(&format!("{it:?}"))) {
            let mut runs = Vec::new();
            for _ in 0..RUNS {
                runs.push(on_database(&url, *backlog, (!is_filled).then_some(&mails)).await?);
                is_filled = many_keys.contains(backlog)
                    || Backlog::DUE.contains(backlog)
                    || matches!(backlog, Backlog::HotKeys | Backlog::StaleStatistics);
            }
            let [p50, p99, rate, first_pass] = summary(runs);
            println!("{backlog:?}: p50 {p50} ms, p99 {p99} ms, {rate} mails/s");
            if Backlog::EXCLUDED.contains(backlog) {
                println!("  after a first pass of {first_pass} ms");
            }
        }
    }
    for workload in tenants::Workload::ALL {
        if named.is_empty() || named.contains(&format!("{workload:?}")) {
            with_tenants(&url, workload, size).await?;
        }
    }
    Ok(())
}

/// The median and the range of each figure.
fn summary<const N: usize>(mut runs: Vec<[u128; N]>) -> [String; N] {
    std::array::from_fn(|figure| {
        runs.sort_unstable_by_key(|run| run[figure]);
        format!("{} ({}–{})", runs[RUNS / 2][figure], runs[0][figure], runs[RUNS - 1][figure])
    })
}

/// Runs with and without the setting alternate, if the workload has such a baseline.
async fn with_tenants(url: &str, workload: tenants::Workload, size: usize) -> anyhow::Result<()> {
    let run = async |has_tenants| {
        let empty = sqlx::raw_sql("TRUNCATE keylane_isolation_record");
        if url.starts_with("postgres") {
            let pool = sqlx::PgPool::connect(url).await?;
            drop(empty.execute(&pool).await);
            tenants::run::<Postgres>(&pool, workload, size, has_tenants).await
        } else {
            let pool = sqlx::MySqlPool::connect(url).await?;
            drop(empty.execute(&pool).await);
            tenants::run::<MySql>(&pool, workload, size, has_tenants).await
        }
    };
    let (mut with, mut without) = (Vec::new(), Vec::new());
    for _ in 0..RUNS {
        with.push(run(true).await?);
        if workload.has_baseline() {
            without.push(run(false).await?);
        }
    }
    let ratios =
        Vec::from_iter(with.iter().zip(&without).map(|(with, without)| [with[2] * 100 / without[2].max(1)]));
    let [p50, p99, rate, second] = summary(with);
    println!("{workload:?}: p50 {p50} ms, p99 {p99} ms, {rate} mails/s, {second} % of a second backlog");
    if workload.has_baseline() {
        let ([p50, p99, rate, _], [ratio]) = (summary(without), summary(ratios));
        println!(
            "  without the setting: p50 {p50} ms, p99 {p99} ms, {rate} mails/s; with it, {ratio} % of those"
        );
    }
    Ok(())
}

/// Without `mails`, it runs on the table of the previous run.
async fn on_database(url: &str, backlog: Backlog, mails: Option<&[Mail]>) -> anyhow::Result<[u128; 4]> {
    // The first run has no table to empty.
    let empty = sqlx::raw_sql(if mails.is_some() { "TRUNCATE keylane_isolation_record" } else { "SELECT 1" });
    if url.starts_with("postgres") {
        let pool = sqlx::PgPool::connect(url).await?;
        drop(empty.execute(&pool).await);
        let mut mails = mails.unwrap_or_default();
        if backlog == Backlog::StaleStatistics && !mails.is_empty() {
            mails = spoil_statistics(&pool, mails).await?;
        } else if !mails.is_empty() {
            sqlx::raw_sql("ALTER TABLE IF EXISTS keylane_isolation_record RESET (autovacuum_enabled)")
                .execute(&pool)
                .await?;
        }
        run::<Postgres>(&pool, backlog, mails).await
    } else {
        let pool = sqlx::MySqlPool::connect(url).await?;
        drop(empty.execute(&pool).await);
        run::<MySql>(&pool, backlog, mails.unwrap_or_default()).await
    }
}

/// Leaves statistics of many pages and no rows. Returns the mails that it has not imported.
async fn spoil_statistics<'a>(pool: &sqlx::PgPool, mails: &'a [Mail]) -> anyhow::Result<&'a [Mail]> {
    let outbox = replica::<Postgres>(pool, Backlog::StaleStatistics, &mpsc::unbounded_channel().0).await?;
    outbox.migrate().await?;
    sqlx::raw_sql("ALTER TABLE keylane_isolation_record SET (autovacuum_enabled = off)")
        .execute(pool)
        .await?;
    let ((first, rest), mut tx) = (mails.split_at(mails.len().min(MAILS_AT_ONCE)), pool.begin().await?);
    outbox.schedule_all(&mut tx, first).await?;
    sqlx::raw_sql("VACUUM ANALYZE keylane_isolation_record").execute(pool).await?;
    tx.commit().await?;
    Ok(rest)
}

async fn replica<DB: Database>(
    pool: &DB::Pool,
    backlog: Backlog,
    calls: &mpsc::UnboundedSender<Call>,
) -> anyhow::Result<Outbox<DB>> {
    let handler =
        |id, takes| Registration::generic(id, RecordTypes::types([id]), Handler(calls.clone(), takes));
    // Their keys are equal, so they would share the default order.
    let independent = |handlers: [Registration; 2]| handlers.map(Registration::independent);
    let [order, mail] = ["order", "mail"].map(|id| handler(id, CALL));
    let handlers = match backlog {
        Backlog::ThrottledMember | Backlog::DueMember | Backlog::Import | Backlog::StaleStatistics => {
            [order.group("all"), mail.group("all").rate(Rate::per_second(50))]
        }
        Backlog::ThrottledHandler | Backlog::DueHandler => {
            independent([order, mail.rate(Rate::per_second(50))])
        }
        Backlog::PausedHandler | Backlog::DuePaused | Backlog::Discard | Backlog::OpenImport => {
            independent([order, mail])
        }
        Backlog::None | Backlog::HotKeys => [order.group("all"), mail.group("all")],
        Backlog::LongCalls | Backlog::Join => independent([order, handler("mail", LONG_CALL)]),
    };
    let builder = Outbox::builder(pool.clone()).config(Config::default().table_prefix(PREFIX));
    Ok(builder.handlers(handlers).build().await?)
}

async fn import<DB: Database>(outbox: &Outbox<DB>, mails: &[Mail]) -> anyhow::Result<()> {
    for mails in mails.chunks(MAILS_AT_ONCE) {
        outbox.transaction(async |tx| outbox.schedule_all(tx, mails).await).await?;
    }
    Ok(())
}

async fn start_long_calls<DB: Database>(
    outbox: &Outbox<DB>,
    keys: std::ops::Range<usize>,
) -> anyhow::Result<()> {
    let mut ticks = interval(Duration::from_millis(100));
    for key in keys {
        ticks.tick().await;
        import(outbox, &[Mail { key }]).await?;
    }
    Ok(())
}

/// Returns when each order was committed.
async fn order<DB: Database>(
    outbox: &Outbox<DB>,
    numbers: impl Iterator<Item = usize>,
    apart: Duration,
) -> anyhow::Result<Vec<Instant>> {
    let (mut ticks, mut committed) = (interval(apart), Vec::new());
    for number in numbers {
        ticks.tick().await;
        let order = RawEvent::new("order", format!("quiet-{number}"), "{}");
        outbox
            .transaction(async |tx| outbox.schedule_raw(tx, order, ScheduleOptions::default()).await)
            .await?;
        committed.push(Instant::now());
    }
    Ok(committed)
}

/// The median and the 99th percentile of the milliseconds from an order's commit to its call, the mails per second, and the
/// milliseconds of the first pass.
async fn run<DB: Database>(pool: &DB::Pool, backlog: Backlog, mails: &[Mail]) -> anyhow::Result<[u128; 4]> {
    let (sender, mut calls) = mpsc::unbounded_channel();
    let outbox = replica::<DB>(pool, backlog, &sender).await?;
    outbox.migrate().await?;
    outbox.publish_handlers().await?;
    if Backlog::DUE.contains(&backlog) {
        let options = ScheduleOptions::default().after(Duration::from_millis(1));
        for mails in mails.chunks(MAILS_AT_ONCE) {
            outbox.transaction(async |tx| outbox.schedule_all_with(tx, mails, options.clone()).await).await?;
        }
    } else if !matches!(backlog, Backlog::Import | Backlog::OpenImport) {
        import(&outbox, mails).await?;
    }
    outbox.admin().resume_handler("mail").await?;
    if matches!(backlog, Backlog::PausedHandler | Backlog::DuePaused | Backlog::Discard) {
        outbox.admin().pause_handler("mail").await?;
    }
    let (mut running, began, mut open) = (vec![outbox.start().await?], Instant::now(), None);
    let is_excluded = Backlog::EXCLUDED.contains(&backlog);
    if is_excluded {
        order(&outbox, 0..1, APART).await?;
        while calls.recv().await.is_some_and(|(number, _)| number.is_none()) {}
    }
    let first_pass = began.elapsed().as_millis();
    if backlog == Backlog::Import {
        import(&outbox, mails).await?;
        sleep(AFTER_IMPORT).await;
    } else if backlog == Backlog::OpenImport {
        let tx: &mut DB::Transaction = open.insert(DB::begin(pool).await?);
        outbox.schedule_all(tx, mails).await?;
    }
    let committed = if matches!(backlog, Backlog::LongCalls | Backlog::Join) {
        let join = async || anyhow::Ok(replica::<DB>(pool, backlog, &sender).await?.start().await?);
        running.extend([join().await?, join().await?]);
        sleep(Duration::from_secs(5)).await;
        start_long_calls(&outbox, 0..100).await?;
        if backlog == Backlog::Join {
            running.push(join().await?);
        }
        tokio::try_join!(
            order(&outbox, 0..BESIDE_LONG_CALLS, APART / 2),
            start_long_calls(&outbox, 100..300)
        )?
        .0
    } else if backlog == Backlog::Discard {
        let admin = replica::<DB>(pool, backlog, &sender).await?.admin();
        let discard = tokio::spawn(async move { admin.discard_backlog("mail", drop).await });
        let numbers = (0..).take_while(|number| *number < QUIET || !discard.is_finished());
        let committed = order(&outbox, numbers, APART).await?;
        println!("discarded {} mails within {:.0?}", discard.await??, began.elapsed());
        committed
    } else {
        order(&outbox, 0..if is_excluded { BESIDE_EXCLUDED } else { QUIET }, APART).await?
    };
    let (mut waits, mut sent) = (Vec::new(), 0);
    while waits.len() < committed.len()
        && let Some((number, called)) = calls.recv().await
    {
        waits.extend(number.map(|number| called.saturating_duration_since(committed[number]).as_millis()));
        sent += u128::from(number.is_none());
    }
    let rate = sent * 1_000 / began.elapsed().as_millis();
    futures::future::join_all(running.into_iter().map(keylane::Running::shutdown)).await;
    waits.sort_unstable();
    Ok([waits[waits.len() / 2], waits[waits.len() * 99 / 100 - 1], rate, first_pass])
}
