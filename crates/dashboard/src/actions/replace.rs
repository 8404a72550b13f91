//! Replaces the payload of a failed or held record, or of all records of its event.

use std::sync::Arc;

use axum::{
    Form,
    extract::Query,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use keylane::admin::{Copies, HistoryRecord, RecordDetail};
use serde_json::{Value, json};

use super::operator::{Action, Done, Operator};
use crate::{
    format::query_value,
    page::{Page, Rendered},
    payload::{self, Draft},
    problem::Problem,
    selection::Target,
    views,
};

/// The most handlers of each kind that the address of the next page names.
const NAMED: usize = 20;

pub(crate) async fn edit(Operator(page): Operator, Query(target): Query<Target>) -> Rendered {
    let detail = load(&page, target).await?;
    payload::check_size(&detail.record.payload).map_err(Problem::invalid)?;
    let draft = Draft::for_editing(&detail.record.payload, &detail.record.content_type);
    editor(&page, &detail, draft, None).await
}

pub(crate) async fn apply(
    operator: Operator,
    Query(target): Query<Target>,
    Form(draft): Form<Draft>,
) -> Result<Response, Problem> {
    let app = Arc::clone(&operator.0.app);
    let _editing = app.editing.lock().await;
    let detail = load(&operator.0, target).await?;
    let draft = draft.with_line_feeds();
    let payload = match draft.to_bytes(&detail.record.payload, &detail.record.content_type) {
        Ok(payload) => payload,
        Err(error) => {
            let editor = editor(&operator.0, &detail, draft, Some(error)).await?;
            return Ok((StatusCode::UNPROCESSABLE_ENTITY, editor).into_response());
        }
    };
    if !draft.is_based_on(&detail.record.payload) {
        let editor = editor(&operator.0, &detail, draft, None).await?;
        return Ok((StatusCode::CONFLICT, editor).into_response());
    }
    let id = target.id;
    let next = format!("key?key={}", query_value(&detail.record.lane.key));
    if draft.all_copies {
        let action = Action { name: "replace_copies", subject: format!("record {id}"), requested: 1, next };
        let redirect = operator.perform(action, |admin| async move {
            Ok(done(&admin.replace_copies(id, payload).await?.unwrap_or_default()))
        });
        return Ok(redirect.await?.into_response());
    }
    let action = Action { name: "replace", subject: format!("record {id}"), requested: 1, next };
    let redirect = operator.perform(action, |admin| async move {
        let replaced = admin.replace_payload(id, payload.clone()).await?;
        Ok(usize::from(replaced || admin.replace_held_payload(id, payload).await?))
    });
    Ok(redirect.await?.into_response())
}

fn done(copies: &Copies) -> Done {
    fn handlers(copies: &[HistoryRecord]) -> impl Iterator<Item = &str> {
        copies.iter().map(|copy| copy.handler.as_str())
    }
    let finished = handlers(&copies.completed).chain(copies.without_record.iter().map(|id| id.as_str()));
    let lists: [(_, Vec<_>); 3] = [
        ("replaced", handlers(&copies.replaced).take(NAMED).collect()),
        ("unchanged", handlers(&copies.unchanged).take(NAMED).collect()),
        ("finished", finished.take(NAMED).collect()),
    ];
    let details = lists.iter().map(|(name, ids)| format!("&{name}={}", query_value(&ids.join(" "))));
    let changed = copies.replaced.len();
    Done { changed, of: Some((changed + copies.unchanged.len()).max(1)), details: details.collect() }
}

async fn load(page: &Page, target: Target) -> Result<RecordDetail, Problem> {
    if !page.user.permissions.payloads {
        return Err(Problem::forbidden("Replacing a payload also needs the payloads permission."));
    }
    target.record(page.admin()).await
}

async fn editor(page: &Page, detail: &RecordDetail, draft: Draft, error: Option<String>) -> Rendered {
    let stored = &detail.record.payload;
    // A search that fails must not take the repair away.
    let others = page.admin().other_copies(detail.record.id).await;
    let limitation =
        others.as_ref().err().map(|error| format!("The event's other copies were not searched: {error}"));
    let others = others.ok().flatten().unwrap_or_default();
    let view = json!({
        "limitation": limitation,
        "copies": others.unchanged.iter().chain(&others.completed).map(views::history_record).collect::<Value>(),
        "without_record": others.without_record.iter().map(|id| id.as_str()).collect::<Value>(),
        "has_undelivered": !others.unchanged.is_empty(),
        "record": views::record(detail),
        // Once the operator has seen the other edit, saving again replaces it.
        "changed": (!draft.is_based_on(stored)).then(|| Draft::for_reading(stored)),
        "version": payload::version(stored),
        "draft": draft,
        "error": error,
    });
    page.render("replace.html", view).await
}
