//! Tables for people and JSON for scripts, from the same rows.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use comfy_table::{Table, presets::NOTHING};
use indicatif::{ProgressBar, ProgressStyle};
use keylane::admin::{Admin, WarningKind};
use serde_json::Value;

use crate::settings::Shard;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Format {
    /// Prints one JSON object per line.
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

impl Format {
    /// Prints whole rows as JSON, or these space-separated columns as a table.
    pub(crate) fn print(self, rows: &[Value], columns: &str) {
        match self.json {
            true => rows.iter().for_each(|row| println!("{row}")),
            false => println!("{}", table(rows, columns)),
        }
    }
}

pub(crate) fn table(rows: &[Value], columns: &str) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING);
    let title = |column: &str| column.trim_end_matches("_seconds").replace('_', " ").to_uppercase();
    table.set_header(columns.split_whitespace().map(title));
    for row in rows {
        table.add_row(columns.split_whitespace().map(|column| cell(column, &row[column])));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

fn cell(column: &str, value: &Value) -> String {
    match (value, value.as_f64()) {
        (_, Some(seconds)) if column.ends_with("_seconds") => short(seconds),
        (_, Some(number)) if value.is_f64() => format!("{number:.1}"),
        (Value::Null, _) => "-".to_owned(),
        (Value::String(text), _) => plain(text),
        (Value::Array(items), _) => Vec::from_iter(items.iter().map(|item| cell(column, item))).join(", "),
        (Value::Object(_), _) => {
            format!("{}{}", value["value"], if value["capped"] == true { "+" } else { "" })
        }
        _ => value.to_string(),
    }
}

pub(crate) fn short(seconds: f64) -> String {
    match seconds {
        ..1.0 => format!("{:.1}ms", seconds * 1e3),
        1.0..60.0 => format!("{seconds:.1}s"),
        _ => {
            let whole = humantime::format_duration(Duration::from_secs(seconds as u64)).to_string();
            Vec::from_iter(whole.split(' ').take(2)).join(" ")
        }
    }
}

pub(crate) fn seconds(duration: impl Into<Option<Duration>>) -> Option<f64> {
    duration.into().map(|duration| duration.as_secs_f64())
}

/// The UTC time that was this long ago.
pub(crate) fn time_ago(age: Duration) -> String {
    let time = SystemTime::now().checked_sub(age).map_or(UNIX_EPOCH, |time| time.max(UNIX_EPOCH));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// The UTC time after this wait, unless it is too far away: RFC 3339 ends with the year 9999.
pub(crate) fn time_in(wait: Duration) -> Option<String> {
    const FARTHEST: Duration = Duration::from_secs(1_000 * 365 * 24 * 3_600);
    (wait < FARTHEST).then(|| humantime::format_rfc3339_seconds(SystemTime::now() + wait).to_string())
}

/// Warns if the search path leads to an outbox that may not be the intended one. The command itself reports errors.
pub(crate) async fn warn_of_location(admin: &Admin, shard: &Shard) {
    let warnings = admin.warnings().await.unwrap_or_default().into_iter();
    for warning in warnings.filter(|warning| warning.kind == WarningKind::Location) {
        eprintln!("keylane: warning: {}", plain(&shard.says(warning)));
    }
}

/// The text with its control characters escaped.
pub(crate) fn plain(text: &str) -> String {
    let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    text.chars().map(escape).collect()
}

/// An error with its causes, in one line.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}

/// A running count on stderr, if that is a terminal. Dropping it clears the line.
pub(crate) fn progress() -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} {human_pos} records, {elapsed}");
    let bar =
        ProgressBar::new_spinner().with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
