//! Retries or discards one record or dead letter.

use axum::{extract::Query, response::Redirect};
use serde::Deserialize;
use serde_json::json;

use super::operator::{Action, Operator};
use crate::{format::query_value, page::Rendered, problem::Problem, selection::Target, views};

#[derive(Clone, Copy, Deserialize)]
#[serde(tag = "verb", rename_all = "lowercase")]
pub(crate) enum Verb {
    Retry,
    Discard,
}

impl Verb {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Discard => "discard",
        }
    }
}

pub(crate) async fn confirm(
    Operator(page): Operator,
    Query(verb): Query<Verb>,
    Query(target): Query<Target>,
) -> Rendered {
    let record = if target.dead {
        views::dead_letter(&target.dead_letter(page.admin()).await?.ok_or_else(|| target.missing())?)
    } else {
        views::record(&target.record(page.admin()).await?)
    };
    let held = if target.dead { 0 } else { page.admin().held_behind(&[target.id]).await? };
    page.render("repair.html", json!({ "verb": verb.as_str(), "record": record, "held": held })).await
}

pub(crate) async fn apply(
    operator: Operator,
    Query(verb): Query<Verb>,
    Query(target): Query<Target>,
) -> Result<Redirect, Problem> {
    let Target { id, dead } = target;
    let (subject, next) = if dead {
        (format!("dead letter {id}"), "failures?dead=true".to_owned())
    } else {
        let key = target.record(operator.0.admin()).await?.record.lane.key;
        (format!("record {id}"), format!("key?key={}", query_value(&key)))
    };
    let action = Action { name: verb.as_str(), subject, requested: 1, next };
    operator
        .perform(action, |admin| async move {
            Ok(usize::from(match (verb, dead) {
                (Verb::Retry, true) => admin.retry_dead_letter(id).await?,
                (Verb::Retry, false) => admin.retry(id).await?,
                (Verb::Discard, true) => admin.discard_dead_letter(id).await?,
                (Verb::Discard, false) => admin.discard(id).await? || admin.discard_held(id).await?,
            }))
        })
        .await
}
