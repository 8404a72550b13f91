//! `bench latency`: from the return of a commit to the handler, with events that arrive steadily.

use std::{fmt, sync::Arc, time::Duration};

use clap::Args;

use super::{
    Engine, Result,
    arrivals::{Arrivals, Commit},
    commits,
    meter::{Figure, Meter},
    options::{Load, Show, Tuning, round_trip, seconds},
    plot::Histogram,
    quantile::quantile,
    report::Report,
    stage::Stage,
};

/// Arrivals that do not count, because connections are opened and statements prepared.
const WARM_UP: Duration = Duration::from_millis(500);
/// The time between two fetches of the reference.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Options of `bench latency`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Rates to measure, in events per second.
    #[arg(long, value_delimiter = ',', default_value = "100,2000", value_parser = rate)]
    pub(super) rates: Vec<f64>,
    /// Measures only events committed by another process, with the given settings. PostgreSQL uses
    /// notifications; other databases poll faster while there is traffic.
    #[arg(long)]
    pub(super) other_process: bool,
    /// Instead: transactions that the producer begins itself, with and without `wake`, against those of the library. On
    /// PostgreSQL the producer is another outbox.
    #[arg(long, conflicts_with_all = ["other_process", "rtt"])]
    pub(super) own_transactions: bool,
    /// How long to measure each rate.
    #[arg(long, default_value = "5", value_parser = seconds)]
    pub(super) seconds: Duration,
    /// Adds this round-trip time, in milliseconds, between the database and the workers. Not for SQLite.
    #[arg(long, value_name = "MS", value_parser = round_trip)]
    pub(super) rtt: Option<Duration>,
    #[command(flatten)]
    pub(super) load: Load,
    #[command(flatten)]
    pub(super) tuning: Tuning,
    #[command(flatten)]
    pub(super) show: Show,
}

fn rate(text: &str) -> std::result::Result<f64, String> {
    match text.parse() {
        Ok(rate) if rate > 0.0 && f64::is_finite(rate) => Ok(rate),
        _ => Err("a rate is a positive number of events a second".to_owned()),
    }
}

/// How the instance learns of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    /// The transaction of the library in the same process wakes the instance.
    Woken,
    /// The database notifies the instance of commits of another outbox, which shares only the database with it.
    Notified,
    /// The settings decide. Another process commits.
    Elsewhere,
    /// The instance polls every [`POLL_INTERVAL`].
    Polling,
    /// The producer wakes the instance in this manner.
    By(Commit),
}

/// Measures each way at each rate in turn, as many times as `--runs` says.
///
/// # Errors
/// Also if an event has not reached its handler.
pub(super) async fn run<E: Engine>(stage: &Stage<E>, options: &Options) -> Result<Report> {
    let mut report = Report::new("latency", E::NAME);
    let mut turn = vec![Way::Woken, Way::Polling];
    if E::NOTIFIES {
        turn.insert(1, Way::Notified);
    }
    let mut reference = Way::Polling;
    if options.other_process {
        turn = vec![Way::Elsewhere];
    } else if options.own_transactions {
        (turn, reference) = (Commit::ALL.map(Way::By).into(), Way::By(Commit::Library));
    }
    let runs = options.show.runs.get();
    for run in 1..=runs {
        for rate in &options.rates {
            let mut measured = Vec::new();
            for way in turn.iter().copied() {
                stage.bar.set_message(format!("run {run} of {runs}: {way} at {rate}/s"));
                let (figures, histogram) = measure(stage, options, way, *rate).await?;
                report.add_all(&histogram.label, &figures);
                report.histogram(histogram);
                measured.push((way, figures));
            }
            let of_reference = measured.iter().find(|(way, _)| *way == reference).map(|(_, figures)| figures);
            for (way, figures) in measured.iter().filter(|(way, _)| *way != reference) {
                let ratios = figures.iter().zip(of_reference.into_iter().flatten());
                let ratios: Vec<Figure> = ratios.map(|(ours, theirs)| ours.over(theirs)).collect();
                report.add_all(&format!("{way} / {reference} at {rate}/s"), &ratios);
            }
        }
        turn.reverse();
    }
    let Load { keys, payload_bytes } = options.load;
    report.note(format!("{payload_bytes} bytes, {keys} keys, each event in a transaction of its own"));
    if let Some(rtt) = options.rtt {
        report.note(format!("delivered through a proxy that adds a round-trip time of {rtt:?}"));
    }
    if options.other_process {
        let interval = stage.config.delivery.poll_interval;
        report.note(format!("committed by another process; polls every {interval:?}"));
    } else if reference == Way::Polling {
        report.note(format!("polling: nothing wakes the instance; it polls every {POLL_INTERVAL:?}, and sooner while there is traffic"));
    }
    Ok(report)
}

async fn measure<E: Engine>(
    stage: &Stage<E>,
    options: &Options,
    way: Way,
    rate: f64,
) -> Result<(Vec<Figure>, Histogram)> {
    stage.empty().await?;
    let arriving = |time: Duration| (rate * time.as_secs_f64()).ceil() as usize;
    let mut config = options.tuning.applied_to(stage.config.clone());
    let warm_up = match way {
        // If nothing tells of the first event, it waits for a poll.
        Way::Elsewhere => WARM_UP + config.delivery.poll_interval.mul_f64(1.1),
        _ => WARM_UP,
    };
    let (warm_up, counted) = (arriving(warm_up), arriving(options.seconds).max(2));
    let arrivals = Arrivals::new(warm_up + counted, options.load);
    if way == Way::Polling {
        config.delivery.poll_interval = POLL_INTERVAL;
        config.database.notifications = false;
    }
    let (remote, proxy) = stage.delayed(options.rtt)?;
    let outbox = arrivals.outbox(&remote, config.clone()).build().await?;
    let (running, meter) = (outbox.start().await?, Meter::<E>::open(&stage.pool).await?);
    let start = meter.start().await?;
    match way {
        Way::By(commit) => {
            let producer = if E::NOTIFIES { arrivals.outbox(stage, config).build().await? } else { outbox };
            Arc::clone(&arrivals).send_by(commit, vec![producer], rate).await?;
        }
        // Commits bypass the proxy, which would limit their rate.
        Way::Woken if proxy.is_some() => {
            config.database.notifications = false;
            let producer = arrivals.outbox(stage, config).build().await?;
            Arc::clone(&arrivals).send(vec![producer, outbox], rate).await?;
        }
        Way::Woken => Arc::clone(&arrivals).send(vec![outbox], rate).await?,
        Way::Elsewhere => commits::elsewhere(&arrivals, stage, &config, rate).await?,
        // An outbox without workers: its commits wake no worker of this process.
        Way::Notified | Way::Polling => {
            let producer = arrivals.outbox(stage, config).build().await?;
            Arc::clone(&arrivals).send(vec![producer], rate).await?;
        }
    }
    arrivals.all_entered().await?;
    let [_, _, server, _] = meter.stop(start).await?.per_record(arrivals.len());
    running.shutdown().await;
    let left = stage.left().await?;
    if left > 0 {
        return Err(format!("{way} at {rate}/s has left {left} records in the table").into());
    }
    let counted = arrivals.entries().filter(|entry| entry.number >= warm_up);
    let mut millis: Vec<f64> = counted.map(|entry| entry.waited.as_secs_f64() * 1e3).collect();
    millis.sort_by(f64::total_cmp);
    let arrived = Figure { name: "arrivals", unit: "events/s", value: arrivals.rate(warm_up) };
    let [p50, p90, p99, max] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("max", 1.0)]
        .map(|(name, share)| Figure { name, unit: "ms", value: quantile(&millis, share) });
    let figures = [p50, p90, p99, max, arrived].into_iter().chain(options.own_transactions.then_some(server));
    Ok((figures.collect(), Histogram { label: format!("{way} at {rate}/s"), millis }))
}

impl fmt::Display for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Woken => "library",
            Self::Notified => "notified",
            Self::Elsewhere => "other process",
            Self::Polling => "polling",
            Self::By(Commit::Library) => "library",
            Self::By(Commit::WithWake) => "with wake",
            Self::By(Commit::WithoutWake) => "without wake",
        })
    }
}
