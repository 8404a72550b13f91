//! Retries or discards one record or dead letter.

use axum::{
    Form,
    extract::{Query, rejection::FormRejection},
    response::Redirect,
};
use keylane::admin::{RecordDetail, Repair, Repairable};
use serde::Deserialize;
use serde_json::json;

use super::operator::{Action, Operator};
use crate::{
    format::query_value,
    page::{Page, Rendered},
    payload,
    problem::Problem,
    selection::Target,
    views,
};

#[derive(Clone, Copy, Deserialize)]
#[serde(tag = "verb", rename_all = "lowercase")]
pub(crate) enum Verb {
    Retry,
    Discard,
}

impl Verb {
    pub(super) fn repair(self) -> Repair {
        match self {
            Self::Retry => Repair::Retry,
            Self::Discard => Repair::Discard,
        }
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Discard => "discard",
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct Shown {
    /// The state of the record on the confirmation.
    state: Option<String>,
    /// Its [`version`], on the confirmation of a discard.
    version: Option<String>,
}

/// Changes when the record is corrected, or fails with another error. That of a retrying one may differ with each attempt.
fn version(page: &Page, detail: &RecordDetail) -> String {
    let record = &detail.record;
    let error = record.last_error.as_deref().filter(|_| detail.repairable == Some(Repairable::Failed));
    // A digest would let a user guess a payload that is hidden from them.
    let payload = page.user.permissions.payloads.then(|| payload::version(&record.payload));
    payload::version(format!("{error:?} {payload:?}").as_bytes())
}

pub(crate) async fn confirm(
    Operator(page): Operator,
    Query(verb): Query<Verb>,
    Query(target): Query<Target>,
) -> Rendered {
    let (record, state, version) = if target.dead {
        let letter = target.dead_letter(page.admin()).await?.ok_or_else(|| target.missing())?;
        (views::dead_letter(&letter), Some(Repairable::DeadLetter), None)
    } else {
        let detail = target.record(page.admin()).await?;
        let explanation = page.admin().explain_record(target.id).await?;
        (
            views::explained_record(&detail, explanation.as_ref()),
            detail.repairable,
            Some(version(&page, &detail)),
        )
    };
    let held = if target.dead { 0 } else { page.admin().held_behind(&[target.id]).await? };
    let state = state.map_or("", Repairable::as_str);
    let view =
        json!({ "verb": verb.as_str(), "record": record, "state": state, "version": version, "held": held });
    page.render("repair.html", view).await
}

pub(crate) async fn apply(
    operator: Operator,
    Query(verb): Query<Verb>,
    Query(target): Query<Target>,
    shown: Result<Form<Shown>, FormRejection>,
) -> Result<Redirect, Problem> {
    let Target { id, dead } = target;
    let (subject, next, version) = if dead {
        (format!("dead letter {id}"), "failures?dead=true".to_owned(), None)
    } else {
        let detail = target.record(operator.0.admin()).await?;
        let next = format!("key?key={}", query_value(&detail.record.lane.key));
        (format!("record {id}"), next, Some(version(&operator.0, &detail)))
    };
    let next = operator.0.list.clone().unwrap_or(next);
    let action = Action { name: verb.as_str(), subject, requested: 1, next };
    let mut states =
        if dead { vec![Repairable::DeadLetter] } else { [Repairable::BY_ID, Repairable::HELD].concat() };
    // A script that posts no form has seen no state.
    if let Ok(Form(Shown { state: Some(shown), version: shown_version })) = shown {
        states
            .retain(|state| state.as_str() == shown && (shown_version.is_none() || shown_version == version));
    }
    operator
        .perform(action, |admin| async move {
            Ok(admin.repair(&[id], &states, &verb.repair()).await?.values().sum::<usize>())
        })
        .await
}
