//! `keylane explain KEY --history`.

use keylane::{
    RecordId,
    admin::{Admin, HistoryEvent, HistoryRecord},
};
use serde_json::{Value, json};

use super::Outcome;
use crate::output::{Format, plain, time_ago, time_in};

#[derive(Debug, clap::Args)]
pub(super) struct History {
    /// Lists the key's events with each handler's outcome, the newest first. The argument is always taken as a key.
    #[arg(long = "history", conflicts_with_all = ["record", "event"])]
    pub(super) is_wanted: bool,
    /// The most events of a page of the history, from 1 to 1000.
    #[arg(long, requires = "is_wanted", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    limit: u16,
    /// Continues the history below this record id, which the previous page has printed.
    #[arg(long, requires = "is_wanted", value_name = "ID", allow_negative_numbers = true)]
    before: Option<RecordId>,
}

impl History {
    pub(super) async fn print(&self, admin: &Admin, key: &str, format: Format) -> Outcome {
        let page = admin.history(key, self.before, self.limit.into()).await?;
        if format.json {
            // One object, so that even an empty page says what the retention keeps.
            let events = Vec::from_iter(page.events.iter().map(event));
            let (next, retention, limitation) = (page.next, page.retention, page.limitation);
            let row = json!({ "key": key, "events": events, "next": next, "retention": retention, "limitation": limitation });
            println!("{row}");
            return Ok(());
        }
        if page.events.is_empty() {
            let older = if self.before.is_some() { "older " } else { "" };
            println!("No {older}record of the key {key:?} was found.");
        }
        let records = page.events.iter().flat_map(|event| &event.records);
        let width = records.map(|record| plain(&record.handler).chars().count()).max().unwrap_or(0);
        for HistoryEvent { event_id, record_type, age, records, .. } in &page.events {
            println!("{} {}, event {event_id}", time_ago(*age), plain(record_type));
            for record in records {
                println!("  {:<width$}  {}", plain(&record.handler), describe(record));
            }
        }
        page.next.iter().for_each(|next| println!("For older events, add --before {next}."));
        page.limitation.iter().for_each(|limitation| println!("{limitation}"));
        println!("{}", page.retention);
        Ok(())
    }
}

fn describe(record: &HistoryRecord) -> String {
    let mut text = record.outcome.as_str().replace('_', " ");
    text.extend(record.finished.map(|age| format!(" {}", time_ago(age))));
    text.extend(record.due_in.and_then(time_in).map(|time| format!(", due {time}")));
    text += &format!(", record {}", record.id);
    match record.attempts {
        0 => {}
        1 => text += ", 1 failed attempt",
        attempts => text += &format!(", {attempts} failed attempts"),
    }
    text.extend(record.last_error.iter().map(|error| format!(", last error: {}", plain(error))));
    text
}

fn event(event: &HistoryEvent) -> Value {
    let records = event.records.iter().map(|record| {
        json!({
            "record": record.id, "handler": record.handler.as_str(), "outcome": record.outcome.as_str(),
            "scheduled_at": time_ago(record.age), "finished_at": record.finished.map(time_ago),
            "due_at": record.due_in.and_then(time_in), "attempts": record.attempts, "error": record.last_error,
        })
    });
    json!({
        "event_id": event.event_id.to_string(), "record_type": event.record_type, "scheduled_at": time_ago(event.age),
        "records": Vec::from_iter(records),
    })
}
