//! Failed records or dead letters, grouped by error.

use axum::extract::Query;
use keylane::admin::ErrorGroup;
use serde_json::{Value, json};

use crate::{
    page::{Page, Rendered},
    selection::{Cursor, MAX_FAILURES, PAGE_SIZE, Selection},
    views,
};

const GROUPS: usize = 20;

pub(crate) async fn list(
    page: Page,
    Query(selection): Query<Selection>,
    Query(Cursor { after }): Query<Cursor>,
) -> Rendered {
    let (failures, capped) = selection.failures(page.admin()).await?;
    let (groups, mut shown) = (ErrorGroup::of(&failures), Vec::new());
    for group in groups.iter().take(GROUPS) {
        let mut row = views::group(group);
        row["held"] = selection.held_behind(page.admin(), &group.records).await?.into();
        shown.push(row);
    }
    let remaining = &failures[failures.partition_point(|failure| failure.id <= after)..];
    let view = json!({
        "selection": selection,
        "query": selection.query(),
        "total": failures.len(),
        "cap": capped.then_some(MAX_FAILURES),
        "groups": shown,
        "unknown": page.unknown(&selection.handler).await?.filter(|_| failures.is_empty()),
        "other_groups": groups.len().saturating_sub(GROUPS),
        "records": remaining.iter().take(PAGE_SIZE).map(views::summary).collect::<Value>(),
        "after": after,
        "more": remaining.len() > PAGE_SIZE,
    });
    page.render("failures.html", view).await
}
