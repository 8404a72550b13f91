//! `keylane status`.

use std::{
    io::{IsTerminal, Write, stdout},
    process::ExitCode,
    time::Duration,
};

use keylane::{
    Mode,
    admin::{Admin, Overview},
};
use serde_json::{Value, json};

use super::{Outcome, rows};
use crate::{
    database::AnyOutbox,
    output::{plain, seconds, table},
};

/// 1 is an error, and 2 a wrong command line.
const ALARMED: u8 = 3;
const REFRESH: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

#[derive(Debug, clap::Args)]
pub(crate) struct Status {
    /// Prints tables. The default on a terminal.
    #[arg(long, conflicts_with = "json")]
    table: bool,
    /// Prints one JSON object.
    #[arg(long)]
    json: bool,
    /// Prints exact counts, which reads the whole table. The default in a pipe if no option is given.
    #[arg(long, conflicts_with_all = ["table", "json", "watch", "check", "inbox"])]
    counts: bool,
    /// Refreshes every two seconds.
    #[arg(long, conflicts_with = "check")]
    watch: bool,
    /// Exits with code 3 if there is an alarm.
    #[arg(long)]
    check: bool,
    /// Adds the consumer groups of an inbox in the same database. Reads the whole inbox table.
    #[arg(long, value_name = "PREFIX", num_args = 0..=1, default_missing_value = "inbox_", conflicts_with = "watch")]
    inbox: Option<String>,
}

impl Status {
    pub(super) async fn run(self, outbox: &dyn AnyOutbox) -> Outcome<ExitCode> {
        let has_option = self.table || self.json || self.watch || self.check || self.inbox.is_some();
        if self.counts || !has_option && !stdout().is_terminal() {
            return counts(&outbox.admin()).await;
        }
        if !self.watch {
            let (text, alarmed) = self.render(outbox).await?;
            writeln!(stdout(), "{text}")?;
            return Ok(if alarmed && self.check { ALARMED.into() } else { ExitCode::SUCCESS });
        }
        let clear = if stdout().is_terminal() && !self.json { CLEAR_SCREEN } else { "" };
        loop {
            let text = match self.render(outbox).await {
                Ok((text, _)) => text,
                Err(error) if self.json => json!({ "error": error.to_string() }).to_string(),
                Err(error) => format!("no status: {}", plain(&error.to_string())),
            };
            writeln!(stdout(), "{clear}{text}")?;
            tokio::time::sleep(REFRESH).await;
        }
    }

    /// The output, and whether there is an alarm.
    async fn render(&self, outbox: &dyn AnyOutbox) -> Outcome<(String, bool)> {
        let overview = outbox.admin().overview().await?;
        let groups = match &self.inbox {
            Some(prefix) => outbox.consumers(prefix).await?,
            None => Vec::new(),
        };
        let consumers = Vec::from_iter(groups.iter().map(|group| json!({
            "consumer_group": group.group, "processing": group.processing, "failed": group.failed,
            "consumed": group.recent,
            "avg_cost_seconds": seconds(group.recent_average), "max_cost_seconds": seconds(group.recent_longest),
        })));
        let text = if self.json { as_json(&overview, consumers) } else { as_tables(&overview, &consumers) };
        Ok((text, !overview.alarms.is_empty()))
    }
}

/// Scripts parse these lines, so alarms go to stderr.
async fn counts(admin: &Admin) -> Outcome<ExitCode> {
    let counts = admin.counts().await?;
    for (status, count) in &counts.records {
        println!("records {status}: {count}");
    }
    for (reason, count) in &counts.stopped_lanes {
        println!("lanes {reason}: {count}");
    }
    // The counts also work on an older schema and on a standby, where there is no overview.
    for alarm in admin.overview().await.map(|overview| overview.alarms).unwrap_or_default() {
        eprintln!("[ALERT] {alarm}; see `keylane status --table`");
    }
    Ok(ExitCode::SUCCESS)
}

fn as_json(overview: &Overview, consumers: Vec<Value>) -> String {
    let alarms = overview.alarms.iter().map(|alarm| json!({
        "alarm": alarm.kind.as_str(), "value": alarm.value, "threshold": alarm.threshold, "message": alarm.to_string(),
    }));
    let mut all = rows::total(overview);
    all["alarms"] = alarms.collect();
    all["handlers"] = rows::handlers(overview).into();
    all["instances"] = rows::instances(overview).into();
    all["consumers"] = consumers.into();
    all.to_string()
}

fn as_tables(overview: &Overview, consumers: &[Value]) -> String {
    let alarms = Vec::from_iter(overview.alarms.iter().map(|alarm| format!("[ALERT] {alarm}")));
    let of_mode = if overview.mode == Mode::Claimed { "claimed" } else { "blocked_keys" };
    let mut parts = vec![
        if alarms.is_empty() { "No alarms.".to_owned() } else { alarms.join("\n") },
        table(&[rows::total(overview)], &format!("{} {of_mode} dead_letters", rows::BACKLOG)),
        table(&rows::handlers(overview), &format!("handler state {} {}", rows::BACKLOG, rows::ACTIVITY)),
        match overview.workers.is_empty() {
            true => "No workers.".to_owned(),
            false => table(&rows::instances(overview), rows::INSTANCES),
        },
    ];
    if !consumers.is_empty() {
        parts.push(table(
            consumers,
            "consumer_group processing failed consumed avg_cost_seconds max_cost_seconds",
        ));
    }
    parts.join("\n\n")
}
