//! Failed records or dead letters, grouped by error.

use axum::extract::Query;
use keylane::admin::FailureSummary;
use serde_json::{Value, json};

use crate::{
    format,
    page::{Page, Rendered},
    selection::{self, Cursor, MAX_FAILURES, PAGE_SIZE, Selection},
    views,
};

const GROUPS: usize = 20;

pub(crate) async fn list(
    page: Page,
    Query(selection): Query<Selection>,
    Query(Cursor { after }): Query<Cursor>,
) -> Rendered {
    let (failures, capped) = selection.failures(page.admin()).await?;
    let groups = selection::groups(&failures);
    let remaining = &failures[failures.partition_point(|failure| failure.id <= after)..];
    let view = json!({
        "selection": selection,
        "query": selection.query(),
        "total": failures.len(),
        "cap": capped.then_some(MAX_FAILURES),
        "groups": groups.iter().take(GROUPS).map(views::group).collect::<Value>(),
        "other_groups": groups.len().saturating_sub(GROUPS),
        "records": remaining.iter().take(PAGE_SIZE).map(row).collect::<Value>(),
        "after": after,
        "more": remaining.len() > PAGE_SIZE,
    });
    page.render("failures.html", view).await
}

fn row(failure: &FailureSummary) -> Value {
    json!({
        "id": failure.id,
        "key": &*failure.lane.key,
        "handler": &*failure.lane.handler,
        "type": failure.record_type,
        "attempts": failure.attempts,
        "error": failure.error,
        "age": format::duration(failure.age),
    })
}
