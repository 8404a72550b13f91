//! `bench cluster`: a backlog, drained by several instances on one database.
//!
//! All instances run in this process and share out the partitions before the measured time. The backlog then becomes
//! visible with one commit, and every instance is notified of it. So the figures have neither the start of the cluster
//! nor its balancing nor the poll interval.

use std::{num::NonZeroUsize, ops::Range, sync::Arc, time::Duration};

use clap::Args;
use keylane::{Config, Outbox, Registration, Running};

use super::{
    Result,
    arrivals::Arrivals,
    engine::Engine,
    handler::{Count, HANDLER},
    meter::{Figure, Meter},
    options::{Load, Show, Tuning},
    plot::Curve,
    quantile::quantile,
    report::Report,
    stage::{CHUNK, Stage},
    tally::{Event, Tally},
    watch::{rates, watched},
};

/// The time between two counts of the sessions that wait for a lock.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// For how long traffic is measured, after a quarter as long to warm up.
const SECONDS: usize = 10;

/// Options of `bench cluster`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Records of the backlog.
    #[arg(long, default_value = "200000")]
    records: NonZeroUsize,
    /// The numbers of instances, one after another.
    #[arg(long, value_delimiter = ',', default_value = "1,2,4,8")]
    instances: Vec<NonZeroUsize>,
    /// Instead of a backlog, commits this many events per second for ten seconds, by each instance in turn.
    #[arg(long)]
    rate: Option<NonZeroUsize>,
    #[command(flatten)]
    load: Load,
    #[command(flatten)]
    tuning: Tuning,
    #[command(flatten)]
    pub(super) show: Show,
}

/// Drains with each number of instances in turn, as many times as `--runs` says.
///
/// # Errors
/// If a statement fails, or if the work was not done.
pub(super) async fn run<E: Engine>(stage: &Stage<E>, options: &Options) -> Result<Report> {
    let mut report = Report::new("cluster", E::NAME);
    let mut turn: Vec<usize> = options.instances.iter().map(|instances| instances.get()).collect();
    let least = turn.iter().copied().min().unwrap_or(1);
    let runs = options.show.runs.get();
    for run in 1..=runs {
        let mut rates = Vec::new();
        for instances in &turn {
            stage.bar.set_message(format!("run {run} of {runs}: {instances} instances"));
            let figures = match options.rate {
                Some(rate) => measure_traffic(stage, options, *instances, rate.get()).await?,
                None => {
                    let (figures, curve) = measure(stage, options, *instances).await?;
                    report.curve(curve);
                    figures
                }
            };
            report.add_all(&instances.to_string(), &figures);
            rates.push((*instances, figures));
        }
        let one = rates.iter().find(|(instances, _)| *instances == least);
        for (instances, figures) in rates.iter().filter(|(instances, _)| *instances > least) {
            // The rate, and the CPU time of both sides.
            let pairs = figures.iter().zip(one.iter().flat_map(|(_, one)| one)).take(3);
            report.add_all(
                &format!("{instances} / {least}"),
                &Vec::from_iter(pairs.map(|(own, one)| own.over(one))),
            );
        }
        turn.rotate_left(1);
    }
    let Load { keys, payload_bytes } = options.load;
    let records = options.rate.map_or(options.records.get(), |rate| rate.get() * SECONDS);
    report.note(format!("{records} records of {payload_bytes} bytes, {keys} keys"));
    Ok(report)
}

async fn measure<E: Engine>(
    stage: &Stage<E>,
    options: &Options,
    instances: usize,
) -> Result<(Vec<Figure>, Curve)> {
    // New tables, without the rows of instances that have left.
    stage.set_up().await?;
    let records = options.records.get();
    // Ids may have gaps, at most as large as an insert has rows.
    let tally = Arc::new(Tally::new(records, 1..=4 * records as i64));
    let deadlocks = count::<E>(stage, E::DEADLOCKS).await?;
    let (outboxes, cluster) = start(stage, options, instances, &tally).await?;
    let first = outboxes.first().ok_or("no instance was asked for")?;

    let events: Vec<Event> = (0..records).map(|number| Event::numbered(number, options.load)).collect();
    let mut tx = E::begin(&stage.pool).await?;
    for chunk in events.chunks(CHUNK) {
        first.schedule_all(&mut tx, chunk).await?;
    }
    let meter = Meter::<E>::open(&stage.pool).await?;
    let clocks = meter.start().await?;
    E::commit(tx).await?;
    outboxes.iter().for_each(Outbox::wake);
    let mut waits = None;
    let done = async {
        tally.all_settled().await;
        Ok(())
    };
    let ((), course) = tokio::select! {
        done = watched(done, &tally, &stage.bar) => done?,
        Err(error) = count_lock_waits(stage, &mut waits) => return Err(error),
    };
    let cost = meter.stop(clocks).await?;
    for running in cluster {
        running.shutdown().await;
    }
    tally.check()?;

    let deadlocks =
        count::<E>(stage, E::DEADLOCKS).await?.zip(deadlocks).map(|(after, before)| after - before);
    let times =
        |name, count: Option<i64>| Figure { name, unit: "count", value: count.map(|count| count as f64) };
    let mut figures = cost.per_record(records).to_vec();
    figures.extend([times("deadlocks", deadlocks), times("lock waits over 100 ms", waits)]);
    Ok((figures, Curve { label: instances.to_string(), unit: "records/s", points: rates(&course) }))
}

/// The server's time includes that of the commits.
async fn measure_traffic<E: Engine>(
    stage: &Stage<E>,
    options: &Options,
    instances: usize,
    rate: usize,
) -> Result<Vec<Figure>> {
    stage.set_up().await?;
    let (warm_up, counted) = (rate * SECONDS / 4, rate * SECONDS);
    let (arrivals, mut cluster) = (Arrivals::new(warm_up + counted, options.load), Vec::new());
    for _ in 0..instances {
        let outbox = arrivals.outbox(stage, options.tuning.applied_to(stage.config.clone())).build().await?;
        cluster.push((outbox.start().await?, [outbox]));
    }
    stage.balanced(instances).await?;
    let meter = Meter::<E>::open(&stage.pool).await?;
    let send = async |numbers: Range<usize>| -> Result<()> {
        let mut ticks = tokio::time::interval(Duration::from_secs(1).div_f64(rate as f64));
        for number in numbers {
            ticks.tick().await;
            arrivals.commit(&cluster[number % instances].1, number).await?;
        }
        Ok(())
    };
    send(0..warm_up).await?;
    let clocks = meter.start().await?;
    send(warm_up..warm_up + counted).await?;
    arrivals.all_entered().await?;
    let mut figures = meter.stop(clocks).await?.per_record(counted).to_vec();
    let sessions = E::sessions(&mut E::connect(&stage.pool).await?).await?;
    futures::future::join_all(cluster.into_iter().map(|(running, _)| running.shutdown())).await;
    let entries = arrivals.entries().filter(|entry| entry.number >= warm_up);
    let mut millis = Vec::from_iter(entries.map(|entry| entry.waited.as_secs_f64() * 1e3));
    millis.sort_by(f64::total_cmp);
    figures.extend([("p50", 0.5), ("p99", 0.99)].map(|(name, share)| Figure {
        name,
        unit: "ms",
        value: quantile(&millis, share),
    }));
    figures.push(Figure { name: "sessions", unit: "count", value: sessions.map(|all| all.len() as f64) });
    Ok(figures)
}

/// Starts the instances and lets them share out the partitions, which they do in a second or two.
async fn start<E: Engine>(
    stage: &Stage<E>,
    options: &Options,
    instances: usize,
    tally: &Arc<Tally>,
) -> Result<(Vec<Outbox<E>>, Vec<Running>)> {
    let mut config: Config = options.tuning.applied_to(stage.config.clone());
    config.cluster.heartbeat_interval = Duration::from_secs(1);
    config.cluster.rebalance_interval = Duration::from_millis(500);
    let (mut outboxes, mut cluster) = (Vec::new(), Vec::new());
    for _ in 0..instances {
        let handler = Registration::typed(HANDLER, Count(Arc::clone(tally)));
        let outbox = stage.outbox(config.clone(), [handler], tally).await?;
        cluster.push(outbox.start().await?);
        outboxes.push(outbox);
    }
    stage.balanced(instances).await?;
    Ok((outboxes, cluster))
}

async fn count<E: Engine>(stage: &Stage<E>, sql: Option<&'static str>) -> Result<Option<i64>> {
    match sql {
        Some(sql) => Ok(Some(E::number(&mut E::connect(&stage.pool).await?, sql).await?)),
        None => Ok(None),
    }
}

/// Counts the sessions that wait for a lock, until it is aborted. `None` if the server does not tell.
async fn count_lock_waits<E: Engine>(stage: &Stage<E>, seen: &mut Option<i64>) -> Result<()> {
    let Some(sql) = E::LOCK_WAITS else { return std::future::pending().await };
    let mut conn = E::connect(&stage.pool).await?;
    loop {
        *seen = Some(seen.unwrap_or(0) + E::number(&mut conn, sql).await?);
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}
