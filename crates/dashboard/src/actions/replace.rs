//! Replaces the payload of a failed or held record, or of all records of its event. A draft that is not saved is shown again.

use std::sync::Arc;

use axum::{
    Form,
    extract::Query,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use keylane::admin::{RecordDetail, Repairable};
use serde_json::json;

use super::{
    copies::{self, Others},
    operator::{Action, Operator},
};
use crate::{
    format::query_value,
    page::{Page, Rendered},
    payload::{self, Draft},
    problem::Problem,
    selection::Target,
    views,
};

/// Why a draft was not saved.
enum Refusal {
    /// The operator may store it nevertheless.
    Malformed(String),
    NoChoice,
    Conflict(String),
}

pub(crate) async fn edit(Operator(page): Operator, Query(target): Query<Target>) -> Rendered {
    let detail = load(&page, target).await?;
    // An attempt that is due now may have failed by the time that the draft is saved.
    let is_between_attempts = matches!(detail.repairable, Some(Repairable::Retrying | Repairable::Deferred));
    if let Some(obstacle) = obstacle(&detail).filter(|_| !is_between_attempts) {
        return Err(Problem::new(StatusCode::CONFLICT, "Not editable", obstacle));
    }
    payload::check_size(&detail.record.payload).map_err(Problem::invalid)?;
    let draft = Draft::for_editing(&detail.record.payload, &detail.record.content_type);
    editor(&page, &detail, &Others::of(page.admin(), &detail).await, draft, None).await
}

pub(crate) async fn apply(
    operator: Operator,
    Query(target): Query<Target>,
    Form(draft): Form<Draft>,
) -> Result<Response, Problem> {
    let (page, app, draft) = (operator.0.clone(), Arc::clone(&operator.0.app), draft.with_line_feeds());
    let _editing = app.editing.lock().await;
    let detail = match load(&page, target).await {
        Ok(detail) => detail,
        Err(problem) => return Err(Problem { draft: Some(draft.into_text()), ..problem }),
    };
    let others = Others::of(page.admin(), &detail).await;
    let refusal = match check(&draft, &detail, &others) {
        Ok(payload) => match replace(operator, &detail, payload, draft.all_copies == Some(true)).await {
            Ok(Some(response)) => return Ok(response),
            Ok(None) => {
                Refusal::Conflict("The record has changed its state in the meantime. Save again.".to_owned())
            }
            Err(problem) => return Err(Problem { draft: Some(draft.into_text()), ..problem }),
        },
        Err(refusal) => refusal,
    };
    let status = match refusal {
        Refusal::Conflict(_) => StatusCode::CONFLICT,
        Refusal::Malformed(_) | Refusal::NoChoice => StatusCode::UNPROCESSABLE_ENTITY,
    };
    Ok((status, editor(&page, &detail, &others, draft, Some(refusal)).await?).into_response())
}

/// The new payload, if the draft can be saved.
fn check(draft: &Draft, detail: &RecordDetail, others: &Others) -> Result<Vec<u8>, Refusal> {
    const CHANGED: &str = "has changed since you opened it. Saving again replaces that change with yours.";
    let stored = &detail.record.payload;
    if let Some(obstacle) = obstacle(detail) {
        return Err(Refusal::Conflict(obstacle));
    }
    if !draft.is_based_on(stored) {
        return Err(Refusal::Conflict(format!("The payload {CHANGED}")));
    }
    if draft.all_copies != Some(false) && draft.copies_version != others.version() {
        return Err(Refusal::Conflict(format!("Another copy of this event {CHANGED}")));
    }
    let payload = draft.to_bytes(stored, &detail.record.content_type).map_err(Refusal::Malformed)?;
    if draft.all_copies.is_none() && others.need_choice() { Err(Refusal::NoChoice) } else { Ok(payload) }
}

/// Why the payload cannot be replaced now.
fn obstacle(detail: &RecordDetail) -> Option<String> {
    let id = detail.record.id;
    match detail.repairable {
        Some(Repairable::Failed | Repairable::Held | Repairable::Unroutable) => None,
        Some(Repairable::Retrying | Repairable::Deferred) => detail.due_in.is_none().then(|| {
            format!(
                "The next attempt of record {id} is due or in flight. Try again once that attempt has failed."
            )
        }),
        _ => Some(format!(
            "Record {id} is {}. Only the payload of a failed, held or retrying record can be replaced.",
            detail.state()
        )),
    }
}

/// `None` if nothing was replaced.
async fn replace(
    operator: Operator,
    detail: &RecordDetail,
    payload: Vec<u8>,
    all_copies: bool,
) -> Result<Option<Response>, Problem> {
    let (id, next) = (detail.record.id, format!("key?key={}", query_value(&detail.record.lane.key)));
    let name = if all_copies { "replace_copies" } else { "replace" };
    let action = Action { name, subject: format!("record {id}"), requested: 1, next };
    let performed = operator.perform_counting(action, |admin| async move {
        if all_copies {
            return Ok(copies::done(&admin.replace_copies(id, payload).await?.unwrap_or_default()));
        }
        let replaced = admin.replace_payload(id, payload.clone()).await?;
        Ok(usize::from(replaced || admin.replace_held_payload(id, payload).await?).into())
    });
    let (changed, redirect) = performed.await?;
    Ok((changed > 0).then(|| redirect.into_response()))
}

async fn load(page: &Page, target: Target) -> Result<RecordDetail, Problem> {
    if !page.user.permissions.payloads {
        return Err(Problem::forbidden("Replacing a payload also needs the payloads permission."));
    }
    target.record(page.admin()).await
}

async fn editor(
    page: &Page,
    detail: &RecordDetail,
    others: &Others,
    draft: Draft,
    refusal: Option<Refusal>,
) -> Rendered {
    let stored = &detail.record.payload;
    let view = json!({
        "others": others.view(),
        "record": views::record(detail),
        // Once the operator has seen the other edit, saving again replaces it.
        "changed": (!draft.is_based_on(stored)).then(|| Draft::for_reading(stored)),
        "version": payload::version(stored),
        "draft": draft,
        "is_malformed": matches!(refusal, Some(Refusal::Malformed(_))),
        "refusal": refusal.map(|refusal| match refusal {
            Refusal::Malformed(text) | Refusal::Conflict(text) => text,
            Refusal::NoChoice => "Choose whether to correct the event for its other handlers too.".to_owned(),
        }),
    });
    page.render("replace.html", view).await
}
