//! Blocked keys, and why the records of one key are not delivered yet.

use axum::{extract::Query, response::Redirect};
use keylane::{
    admin::{Filter, LaneCursor, StoppedLane},
    partition::Partition,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    format,
    monitor::needs_operator,
    page::{Page, Rendered},
    problem::Problem,
    selection::{PAGE_SIZE, Selection, Target},
    views,
};

#[derive(Deserialize)]
pub(crate) struct InPartition {
    partition: Option<u8>,
}

#[derive(Deserialize)]
pub(crate) struct Position {
    after: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct Key {
    key: String,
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
    let (lanes, next) = page.admin().waiting_lanes(&filter, cursor, PAGE_SIZE).await?;
    let view = json!({
        "lanes": lanes.iter().map(lane).collect::<Value>(),
        "selection": selection,
        "partition": partition,
        "query": query,
        "after": cursor != LaneCursor::default(),
        "next": next.map(|next| next.to_string()),
    });
    page.render("keys.html", view).await
}

pub(crate) async fn explain(page: Page, Query(Key { key }): Query<Key>) -> Rendered {
    let explanations: Value = page.admin().explain_key(&key).await?.iter().map(views::explanation).collect();
    let lanes = page.admin().stopped_lanes(&Filter::all().key(key.as_str()), 0, PAGE_SIZE).await?;
    let view = json!({
        "key": key,
        "partition": Partition::of(&key).number(),
        "explanations": explanations,
        "lanes": lanes.iter().map(lane).collect::<Value>(),
    });
    page.render("key.html", view).await
}

/// A number may be a key or a record id. A key with undelivered records takes precedence.
pub(crate) async fn search(page: Page, Query(Key { key }): Query<Key>) -> Result<Redirect, Problem> {
    let admin = page.admin();
    if let Ok(id) = key.trim().trim_start_matches('#').parse()
        && admin.explain_key(&key).await?.iter().all(|explanation| explanation.record.is_none())
        && (admin.record(id).await?.is_some()
            || Target { id, dead: true }.dead_letter(admin).await?.is_some())
    {
        return Ok(Redirect::to(&format!("record?id={id}")));
    }
    Ok(Redirect::to(&format!("key?key={}", format::query_value(&key))))
}

fn lane(stopped: &StoppedLane) -> Value {
    json!({
        "id": stopped.record,
        "key": &*stopped.lane.key,
        "handler": &*stopped.lane.handler,
        "reason": stopped.reason.as_str(),
        "needs_operator": needs_operator(stopped),
        "error": stopped.last_error,
        "held": stopped.held,
        "since": format::duration(stopped.since),
    })
}
