//! Options that subcommands share.

use std::{num::NonZeroUsize, path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};
use keylane::Config;

/// What the tables are filled with.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Load {
    /// Number of distinct record keys.
    #[arg(long, default_value = "10000")]
    pub(super) keys: NonZeroUsize,
    /// Size of each JSON payload in bytes.
    #[arg(long, default_value_t = 200)]
    pub(super) payload_bytes: usize,
}

/// Settings of the library; its defaults if not given.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Tuning {
    /// Maximum concurrent handler calls.
    #[arg(long)]
    concurrency: Option<usize>,
    /// Maximum records per fetch.
    #[arg(long)]
    batch: Option<usize>,
}

/// How often is measured, and how that is shown.
#[derive(Clone, Debug, Args)]
pub(crate) struct Show {
    /// Number of runs.
    #[arg(long, default_value = "5")]
    pub(super) runs: NonZeroUsize,
    /// Output format.
    #[arg(long, value_enum, default_value_t = Format::Table)]
    pub(super) format: Format,
    /// Writes an SVG plot of the last run to this file.
    #[arg(long, value_name = "FILE.svg")]
    pub(super) plot: Option<PathBuf>,
}

/// How figures are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// A human-readable table.
    Table,
    /// One JSON object per line.
    Json,
}

/// Reads a time given in seconds.
pub(super) fn seconds(text: &str) -> std::result::Result<Duration, String> {
    let seconds = text.parse().map_err(|error| format!("{error}"))?;
    Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())
}

/// Reads a round-trip time in milliseconds, as `25` or `25ms`.
pub(super) fn round_trip(text: &str) -> std::result::Result<Duration, String> {
    match text.strip_suffix("ms").unwrap_or(text).parse::<f64>() {
        Ok(millis) if (0.0..=1000.0).contains(&millis) => Ok(Duration::from_secs_f64(millis / 1e3)),
        _ => Err("a round-trip time is a number of milliseconds from 0 to 1000".to_owned()),
    }
}

impl Tuning {
    /// The settings with a fixed batch, which hand-written loops can use too. By default it is the size of a claim.
    pub(super) fn for_claims(self, config: Config) -> Config {
        Self { batch: self.batch.or(Some(1_000)), ..self }.applied_to(config)
    }

    /// The settings with these instead of their own.
    pub(super) fn applied_to(self, mut config: Config) -> Config {
        let delivery = &mut config.delivery;
        delivery.concurrency = self.concurrency.unwrap_or(delivery.concurrency);
        delivery.batch_size = self.batch.unwrap_or(delivery.batch_size);
        // Four batches fit, as with the defaults, so that fetching, handling and settling overlap.
        delivery.max_in_flight = self.batch.map_or(delivery.max_in_flight, |batch| 4 * batch.max(1_000));
        config
    }
}
