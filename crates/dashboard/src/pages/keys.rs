//! Blocked keys, and the page of one key.

use axum::{extract::Query, response::Redirect};
use keylane::{
    RecordId,
    admin::{Admin, Explanation, Failures, Filter, LaneCursor, StopReason, StoppedLane},
    partition::Partition,
};
use serde::Deserialize;
use serde_json::{Value, json};
use uuid::Uuid;

use super::timeline;
use crate::{
    format,
    monitor::needs_operator,
    page::{Page, Rendered},
    problem::Problem,
    selection::{Key, PAGE_SIZE, Selection},
    views,
};

#[derive(Deserialize)]
pub(crate) struct InPartition {
    partition: Option<u8>,
}

#[derive(Deserialize)]
pub(crate) struct Position {
    /// Present in the list by age. Without it, the keys that hold the most records are shown.
    after: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct Event {
    id: String,
}

#[derive(Deserialize)]
pub(crate) struct Older {
    before: Option<RecordId>,
}

pub(crate) async fn blocked(
    page: Page,
    Query(selection): Query<Selection>,
    Query(InPartition { partition }): Query<InPartition>,
    Query(Position { after }): Query<Position>,
) -> Rendered {
    let (mut filter, mut query) = (selection.filter(), selection.query());
    if let Some(partition) = partition.and_then(|number| Partition::new(number.into())) {
        filter = filter.partition(partition);
        query += &format!("&partition={}", partition.number());
    }
    let cursor = after.as_deref().map_or(Ok(LaneCursor::default()), str::parse);
    let cursor =
        cursor.map_err(|_| Problem::invalid("This is not a position in the list. Go to its first page."))?;
    let (lanes, next, limitation) = if after.is_some() {
        let (lanes, next) = page.admin().waiting_lanes(&filter, cursor, PAGE_SIZE).await?;
        (lanes, next, None)
    } else {
        let found = page.admin().most_held(&filter, PAGE_SIZE + 1).await?;
        (found.items, None, found.limitation)
    };
    let set_aside = lanes.iter().filter(|lane| lane.reason == StopReason::Unroutable);
    let set_aside = Vec::from_iter(set_aside.map(|lane| lane.record));
    let explanations =
        if set_aside.is_empty() { Vec::new() } else { page.admin().explain_records(&set_aside).await? };
    let view = json!({
        "lanes": lanes.iter().take(PAGE_SIZE).map(|stopped| lane(stopped, &explanations)).collect::<Value>(),
        "by_age": after.is_some(),
        "more": lanes.len() > PAGE_SIZE,
        "limitation": limitation,
        "unknown": page.unknown(&selection.handler).await?.filter(|_| lanes.is_empty()),
        "selection": selection,
        "partition": partition,
        "query": query,
        "after": cursor != LaneCursor::default(),
        "next": next.map(|next| next.to_string()),
    });
    page.render("keys.html", view).await
}

pub(crate) async fn explain(page: Page, Key(key): Key, Query(Older { before }): Query<Older>) -> Rendered {
    let explanations = explained(&page, &page.admin().explain_key(&key).await?).await?;
    // No index finds them, and a timeout must not take the repairs of this key away.
    let letters =
        page.admin().failures(Failures::DeadLetters, &Filter::all().key(&*key), 0, PAGE_SIZE + 1).await;
    let limitation = letters.as_ref().err().map(|error| format!("Dead letters were not searched: {error}"));
    let letters = letters.unwrap_or_default();
    let view = json!({
        "limitation": limitation,
        "letters": letters.iter().take(PAGE_SIZE).map(views::summary).collect::<Value>(),
        "more_letters": letters.len() > PAGE_SIZE,
        "history": timeline::view(page.admin(), &key, before).await,
        "key": key,
        "partition": Partition::of(&key).number(),
        "explanations": explanations,
    });
    page.render("key.html", view).await
}

pub(crate) async fn event(page: Page, Query(Event { id }): Query<Event>) -> Rendered {
    let id: Uuid = id.parse().map_err(|_| Problem::invalid("An event id is a UUID."))?;
    let found = page.admin().explain_event(id).await?;
    let explanations = explained(&page, &found.items).await?;
    page.render(
        "event.html",
        json!({ "id": id, "explanations": explanations, "limitation": found.limitation }),
    )
    .await
}

async fn explained(page: &Page, explanations: &[Explanation]) -> Result<Value, Problem> {
    let has_command = explanations.iter().any(|explanation| explanation.remedy.is_some());
    let options = if has_command { page.pinned_options().await? } else { String::new() };
    Ok(explanations.iter().map(|explanation| views::explanation(explanation, &options)).collect())
}

/// A number may be a key or a record id, and a UUID a key or an event id. A key with a history takes precedence.
pub(crate) async fn search(page: Page, Key(key): Key) -> Result<Redirect, Problem> {
    let (admin, trimmed) = (page.admin(), key.trim());
    let key = if trimmed == key || has_history(admin, &key).await? { &key } else { trimmed };
    let as_key = Redirect::to(&format!("key?key={}", format::query_value(key)));
    let (record, event) = (trimmed.trim_start_matches('#').parse().ok(), trimmed.parse::<Uuid>().ok());
    if (record.is_none() && event.is_none()) || has_history(admin, key).await? {
        return Ok(as_key);
    }
    if let Some(id) = record
        && (trimmed.starts_with('#') || admin.explain_record(id).await?.is_some())
    {
        return Ok(Redirect::to(&format!("record?id={id}")));
    }
    Ok(event.map_or(as_key, |id| Redirect::to(&format!("event?id={id}"))))
}

pub(crate) async fn has_records(admin: &Admin, key: &str) -> Result<bool, Problem> {
    Ok(admin.explain_key(key).await?.iter().any(|explanation| explanation.record.is_some())
        || !admin.failures(Failures::DeadLetters, &Filter::all().key(key), 0, 1).await?.is_empty())
}

async fn has_history(admin: &Admin, key: &str) -> Result<bool, Problem> {
    Ok(!admin.history(key, None, 1).await?.events.is_empty())
}

fn lane(stopped: &StoppedLane, explanations: &[Explanation]) -> Value {
    let reason = match stopped.reason {
        StopReason::Unroutable => {
            views::set_aside_as(explanations.iter().find(|found| found.record == Some(stopped.record)))
        }
        other => other.as_str(),
    };
    json!({
        "id": stopped.record,
        "key": &*stopped.lane.key,
        "handler": &*stopped.lane.handler,
        "reason": reason,
        "needs_operator": needs_operator(stopped),
        "error": stopped.last_error,
        "held": stopped.held,
        "since": format::duration(stopped.since),
        "since_at": format::time_ago(stopped.since),
    })
}
