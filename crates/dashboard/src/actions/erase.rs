//! Erases a key.

use axum::{
    Form,
    extract::rejection::FormRejection,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use keylane::{
    admin::{Admin, Erased},
    partition::Partition,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::operator::{Action, Operator};
use crate::{format::query_value, page::Rendered, problem::Problem, selection::Key};

#[derive(Deserialize)]
pub(crate) struct Shown {
    /// The [`version`] of the rows on the confirmation.
    version: String,
}

pub(crate) async fn confirm(Operator(page): Operator, Key(key): Key) -> Rendered {
    page.render("erase.html", preview(&key, &page.admin().erase_key(&key, true).await?)).await
}

pub(crate) async fn apply(
    operator: Operator,
    Key(key): Key,
    shown: Result<Form<Shown>, FormRejection>,
) -> Result<Response, Problem> {
    // A script that posts no form has seen no rows.
    if let Ok(Form(shown)) = shown {
        let found = operator.0.admin().erase_key(&key, true).await?;
        if version(&found) != shown.version {
            let mut view = preview(&key, &found);
            view["changed"] = true.into();
            return Ok((StatusCode::CONFLICT, operator.0.render("erase.html", view).await?).into_response());
        }
    }
    let subject = format!("a key of partition {}", Partition::of(&key));
    let action = Action { name: "erase", subject, requested: 1, next: page_of(&key) };
    let erase = |admin: Admin| async move { admin.erase_key(&key, false).await.map(|erased| rows(&erased)) };
    Ok(operator.perform(action, erase).await?.into_response())
}

fn preview(key: &str, found: &Erased) -> Value {
    let counts = [
        ("Records", found.records),
        ("Archived", found.archived),
        ("Dead letters", found.dead_letters),
        ("Dedup keys", found.dedup_keys),
    ];
    json!({
        "key": key,
        "counts": counts,
        "undelivered": Vec::from_iter(&found.undelivered),
        "rows": rows(found),
        "version": version(found),
        "changed": false,
        "back": page_of(key),
    })
}

/// Changes when an event arrives, even if another has left.
fn version(found: &Erased) -> String {
    format!("{}-{}", found.newest.unwrap_or_default(), rows(found))
}

fn rows(erased: &Erased) -> usize {
    (erased.records + erased.archived + erased.dead_letters + erased.dedup_keys) as usize
}

fn page_of(key: &str) -> String {
    format!("key?key={}", query_value(key))
}
