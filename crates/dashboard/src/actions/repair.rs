//! Retries or discards one record or dead letter.

use axum::{extract::Query, response::Redirect};
use keylane::admin::{Repair, Repairable};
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
    let states =
        if dead { vec![Repairable::DeadLetter] } else { [Repairable::BY_ID, Repairable::HELD].concat() };
    operator
        .perform(action, |admin| async move {
            Ok(admin.repair(&[id], &states, &verb.repair()).await?.values().sum())
        })
        .await
}
