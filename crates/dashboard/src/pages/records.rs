//! Undelivered records by state, handler, key and type.

use axum::extract::Query;
use keylane::{Mode, admin::Stage};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    format,
    page::{Page, Rendered},
    problem::Problem,
    selection::{Cursor, MAX_FAILURES, PAGE_SIZE, Selection},
    views,
};

#[derive(Deserialize)]
pub(crate) struct InState {
    state: Option<String>,
}

pub(crate) async fn list(
    page: Page,
    Query(InState { state }): Query<InState>,
    Query(selection): Query<Selection>,
    Query(Cursor { after }): Query<Cursor>,
) -> Rendered {
    let state = state.as_deref().unwrap_or(Stage::Pending.as_str());
    let Some(stage) = Stage::ALL.into_iter().find(|stage| stage.as_str() == state) else {
        return Err(Problem::invalid(format!(
            "The state must be one of {}.",
            Stage::ALL.map(Stage::as_str).join(", ")
        )));
    };
    let limit = if selection.is_by_type() { MAX_FAILURES } else { PAGE_SIZE + 1 };
    let mut found = page.admin().records(stage, &selection.filter(), after, limit).await?;
    let searched_to = found.items.get(limit - 1).map(|last| last.id);
    selection.retain_type(&mut found.items);
    // A page of a rare type ends where the search has.
    let next = searched_to.filter(|_| found.items.len() <= PAGE_SIZE);
    if next.is_some() {
        found.limitation =
            Some(format!("Only {MAX_FAILURES} records were searched for the type. The next page continues."));
    }
    let overview = &page.sample().await?.overview;
    let of_handler = overview.handlers.iter().find(|handler| handler.id.as_str() == selection.handler);
    let backlog = of_handler.map_or(overview.backlog, |handler| handler.backlog);
    let states = backlog
        .counts()
        .into_iter()
        .filter(|(name, _)| overview.mode == Mode::Claimed || *name != Stage::Claimed.as_str());
    let view = json!({
        "state": state,
        "states": states.map(|(name, count)| json!([name, format::count(count)])).collect::<Value>(),
        "selection": selection,
        "query": selection.query(),
        "unknown": page.unknown(&selection.handler).await?.filter(|_| found.items.is_empty()),
        "records": found.items.iter().take(PAGE_SIZE).map(views::summary).collect::<Value>(),
        "limitation": found.limitation,
        "after": after,
        "more": found.items.len() > PAGE_SIZE || next.is_some(),
        "next": next,
    });
    page.render("records.html", view).await
}
