//! `keylane status`.

use std::{
    io::{IsTerminal, Write, stdout},
    process::ExitCode,
    time::Duration,
};

use futures::future::join_all;
use keylane::{Mode, admin::Overview};
use serde_json::{Value, json};

use super::{Outcome, combined, rows};
use crate::{
    database::{AnyOutbox, Opened},
    output::{chain, plain, seconds, table},
    settings::Shard,
};

/// 1 is an error, and 2 a wrong command line.
const ALARMED: u8 = 3;
const REFRESH: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

#[derive(Debug, clap::Args)]
pub(crate) struct Status {
    /// Prints only the tables, whose counts are capped.
    #[arg(long, conflicts_with = "json")]
    table: bool,
    /// Prints one JSON object.
    #[arg(long)]
    json: bool,
    /// Prints exact counts, which reads the whole table. The default; on a terminal, the tables follow.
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
    pub(crate) async fn run(self, shards: &[Shard]) -> Outcome<ExitCode> {
        let has_option = self.table || self.json || self.watch || self.check || self.inbox.is_some();
        if !has_option {
            // Scripts run on terminals too, as under `ssh -t`, so the counts come first and decide the exit code.
            let with_tables = !self.counts && stdout().is_terminal();
            let code = counts(shards, !with_tables).await;
            if with_tables
                && let Ok(databases) = open(shards).await
                && let Ok((text, _)) = self.render(&databases).await
            {
                writeln!(stdout(), "\n{text}")?;
            }
            return Ok(code);
        }
        let databases = open(shards).await?;
        if !self.watch {
            let (text, code) = self.render(&databases).await?;
            writeln!(stdout(), "{text}")?;
            return Ok(code);
        }
        let clear = if stdout().is_terminal() && !self.json { CLEAR_SCREEN } else { "" };
        loop {
            let text = match self.render(&databases).await {
                Ok((text, _)) => text,
                Err(error) if self.json => json!({ "error": error.to_string() }).to_string(),
                Err(error) => format!("no status: {}", plain(&error.to_string())),
            };
            writeln!(stdout(), "{clear}{text}")?;
            tokio::time::sleep(REFRESH).await;
        }
    }

    /// The output and the exit code.
    async fn render(&self, databases: &[Opened]) -> Outcome<(String, ExitCode)> {
        let code = |alarmed| if alarmed && self.check { ALARMED.into() } else { ExitCode::SUCCESS };
        if let [Opened { shard: None, outbox, .. }] = databases {
            let (overview, consumers) = self.read(&**outbox).await?;
            let text = if self.json {
                as_json(&overview, consumers).to_string()
            } else {
                as_tables(&overview, &consumers)
            };
            return Ok((text, code(!overview.alarms.is_empty())));
        }
        let read = async |opened: &Opened| {
            let mut status = match self.read(&*opened.outbox).await {
                Ok((overview, consumers)) => as_json(&overview, consumers),
                Err(error) => json!({ "error": error.to_string() }),
            };
            status["shard"] = json!(opened.shard);
            status
        };
        let shards = join_all(databases.iter().map(read)).await;
        let is_partial = shards.iter().any(|shard| shard["error"].is_string());
        let all = combined::as_json(shards);
        let text = if self.json { all.to_string() } else { combined::as_tables(&all) };
        Ok((text, if is_partial { ExitCode::FAILURE } else { code(all["alarms"] != json!([])) }))
    }

    /// The overview and the consumer groups.
    async fn read(&self, outbox: &dyn AnyOutbox) -> Outcome<(Overview, Vec<Value>)> {
        outbox.follow().await?;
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
        Ok((overview, consumers))
    }
}

async fn open(shards: &[Shard]) -> Outcome<Vec<Opened>> {
    let mut databases = Vec::new();
    for shard in shards {
        databases.push(Opened::new(shard, Vec::new()).await.map_err(|error| shard.says(chain(&*error)))?);
    }
    Ok(databases)
}

/// Scripts parse these lines, so alarms and errors go to stderr.
async fn counts(shards: &[Shard], with_alarms: bool) -> ExitCode {
    let (mut totals, mut code) = (Vec::<(String, u64)>::new(), ExitCode::SUCCESS);
    for (shard, counts) in
        shards.iter().zip(join_all(shards.iter().map(|shard| counts_of(shard, with_alarms))).await)
    {
        if let Err(error) = &counts {
            eprintln!("keylane: {}", shard.says(chain(&**error)));
            code = ExitCode::FAILURE;
        }
        for (name, count) in counts.unwrap_or_default() {
            match totals.iter_mut().find(|(known, _)| *known == name) {
                Some((_, total)) => *total += count,
                None => totals.push((name, count)),
            }
        }
    }
    totals.iter().for_each(|(name, total)| println!("{name}: {total}"));
    code
}

async fn counts_of(shard: &Shard, with_alarms: bool) -> Outcome<Vec<(String, u64)>> {
    let opened = Opened::on_primary(shard).await?;
    let admin = opened.outbox.admin();
    let counts = admin.counts().await?;
    // The counts also work on an older schema and on a standby, where there is no overview.
    if with_alarms && let Ok(overview) = admin.overview().await {
        for alarm in overview.alarms {
            eprintln!("[ALERT] {}; see `keylane status --table`", shard.says(alarm));
        }
        for stall in overview.stalls {
            eprintln!("[ALERT] {}", shard.says(stall));
        }
    }
    let records = counts.records.iter().map(|(status, count)| (format!("records {status}"), *count));
    let lanes = counts.stopped_lanes.iter().map(|(reason, count)| (format!("lanes {reason}"), *count));
    Ok(records.chain(lanes).collect())
}

fn as_json(overview: &Overview, consumers: Vec<Value>) -> Value {
    let alarms = overview.alarms.iter().map(|alarm| json!({
        "alarm": alarm.kind.as_str(), "value": alarm.value, "threshold": alarm.threshold, "message": alarm.to_string(),
    }));
    let mut all = rows::total(overview);
    all["alarms"] = alarms.collect();
    all["stalls"] = rows::stalls(overview).into();
    all["handlers"] = rows::handlers(overview).into();
    all["instances"] = rows::instances(overview).into();
    all["consumers"] = consumers.into();
    all
}

fn as_tables(overview: &Overview, consumers: &[Value]) -> String {
    let alarms = Vec::from_iter(overview.alarms.iter().map(|alarm| format!("[ALERT] {alarm}")));
    let stalls = overview.stalls.iter().map(|stall| format!("[ALERT] {stall}"));
    let paused = overview.handlers.iter().filter(|handler| handler.paused);
    let paused = paused.map(|handler| format!("[PAUSED] {}", rows::pause(&handler.id)));
    let none = alarms.is_empty().then(|| "No alarms.".to_owned());
    let notices = Vec::from_iter(none.into_iter().chain(alarms).chain(stalls).chain(paused));
    let of_mode = if overview.mode == Mode::Claimed { "claimed" } else { "blocked_keys" };
    let mut parts = vec![
        notices.join("\n"),
        table(&[rows::total(overview)], &format!("{} {of_mode} dead_letters", rows::BACKLOG)),
        table(&rows::handlers(overview), &format!("handler state {} {}", rows::BACKLOG, rows::ACTIVITY)),
        match overview.workers.is_empty() {
            true => "No workers.".to_owned(),
            false => table(&rows::instances(overview), rows::INSTANCES),
        },
    ];
    if !consumers.is_empty() {
        parts.push(table(consumers, rows::CONSUMERS));
    }
    parts.join("\n\n")
}
