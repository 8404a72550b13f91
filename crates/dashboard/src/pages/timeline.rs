//! The history on the page of a key.

use keylane::{
    RecordId,
    admin::{Admin, HistoryEvent},
};
use serde_json::{Value, json};

use crate::{format, views};

const EVENTS_PER_PAGE: usize = 20;

/// A search that fails must not take the repairs of this key away, so its error is part of the view.
pub(super) async fn view(admin: &Admin, key: &str, before: Option<RecordId>) -> Value {
    match admin.history(key, before, EVENTS_PER_PAGE).await {
        Ok(page) => json!({
            "events": page.events.iter().map(event).collect::<Value>(),
            "is_older": before.is_some(),
            "next": page.next,
            "retention": page.retention,
            "limitation": page.limitation,
        }),
        Err(error) => json!({
            "events": [],
            "is_older": before.is_some(),
            "next": null,
            "retention": null,
            "limitation": format!("The history was not searched: {error}"),
        }),
    }
}

fn event(event: &HistoryEvent) -> Value {
    json!({
        "id": event.event_id.to_string(),
        "type": event.record_type,
        "scheduled_at": format::time_ago(event.age),
        "records": event.records.iter().map(views::history_record).collect::<Value>(),
    })
}
