//! `keylane explain`.

use keylane::{
    RecordId,
    admin::{Admin, Explanation},
};
use serde_json::json;
use uuid::Uuid;

use super::{Outcome, history::History};
use crate::{
    output::{Format, plain, time_ago, time_in},
    suggestions::Suggestions,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Explain {
    /// A record key. A number is also looked up as a record id, and a UUID as an event id.
    #[arg(required_unless_present_any = ["record", "event"])]
    key: Option<String>,
    /// Only the record with this id.
    #[arg(long, value_name = "ID", conflicts_with = "key")]
    record: Option<RecordId>,
    /// Only the records of the event with this id, such as a webhook-id.
    #[arg(long, value_name = "UUID", conflicts_with_all = ["key", "record"])]
    event: Option<Uuid>,
    #[command(flatten)]
    history: History,
    #[command(flatten)]
    format: Format,
}

impl Explain {
    pub(super) async fn run(self, admin: &Admin, suggestions: &Suggestions) -> Outcome {
        if let Some(key) = self.key.as_ref().filter(|_| self.history.is_wanted) {
            return self.history.print(admin, key, self.format).await;
        }
        let (mut found, mut searched) = (Vec::new(), Vec::new());
        if let Some(key) = &self.key {
            found = admin.explain_key(key).await?;
            searched.push("No undelivered record has this key. For its delivered records and dead letters, add --history.");
        }
        if let Some(id) = self.record.or_else(|| self.key.as_ref()?.parse().ok()) {
            searched.push("No record or dead letter has this id. It may have been delivered or discarded.");
            if let Some(record) = admin.explain_record(id).await? {
                found.retain(|of_key| of_key.record.is_some_and(|other| other != id));
                found.insert(0, record);
            }
        }
        // Keys are often UUIDs too, and the search for an event is the slower one.
        if let Some(event) = self.event.or_else(|| self.key.as_ref()?.trim().parse().ok())
            && found.iter().all(|of_key| of_key.record.is_none())
        {
            searched.push(
                "No record of an event with this id was found. A discarded record leaves no trace, nor does a \
                 successful one unless retention.completed keeps it.",
            );
            let of_event = admin.explain_event(event).await?;
            of_event.limitation.iter().for_each(|limitation| eprintln!("{limitation}"));
            if !of_event.items.is_empty() {
                found = of_event.items;
            }
        }
        if !self.format.json && found.is_empty() {
            println!("{}", searched.join("\n"));
        }
        let suggestions = suggestions.clone().pinned(admin).await;
        found.iter().for_each(|explanation| print(explanation, &suggestions, self.format));
        Ok(())
    }
}

fn print(explanation: &Explanation, suggestions: &Suggestions, format: Format) {
    let Explanation { record, key, handler, reason, blocked_by, due_in, error, message, held, .. } =
        explanation;
    let due_at = due_in.and_then(time_in);
    let (scheduled_at, blocked_since) =
        (explanation.age.map(time_ago), explanation.blocked_for.map(time_ago));
    let remedy = explanation.remedy.as_deref().map(|remedy| suggestions.apply(remedy));
    if format.json {
        let row = json!({
            "record": record, "key": key.as_str(), "handler": handler.as_deref(), "reason": reason.as_str(),
            "blocked_by": blocked_by, "due_at": due_at, "error": error, "message": message, "remedy": remedy,
            "scheduled_at": scheduled_at, "blocked_since": blocked_since, "held": held,
        });
        return println!("{row}");
    }
    print!("key {:?}", key.as_str());
    if let Some((record, handler)) = record.zip(handler.as_deref()) {
        print!(", handler {}, record {record}", plain(handler));
    }
    println!(": {}\n  {}", reason.as_str().replace('_', " "), plain(message));
    let blocker =
        blocked_by.filter(|id| Some(*id) != *record).map_or("it".to_owned(), |id| format!("record {id}"));
    let wait = if *held == 1 { "record waits" } else { "records wait" };
    let blocked = blocked_since.map(|since| format!("since {since}; {held} {wait} behind {blocker}"));
    for (label, text) in [
        ("scheduled:", &scheduled_at),
        ("blocked:", &blocked),
        ("due:", &due_at),
        ("error:", error),
        ("run:", &remedy),
    ] {
        text.iter().for_each(|text| println!("  {label:<10} {}", plain(text)));
    }
}
