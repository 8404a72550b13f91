//! Retries or discards a filtered set of failures.
//!
//! The confirmation form carries the ids that it counted, so a record that fails later is never included. Neither is one
//! that has stopped matching the filter.

use axum::{Form, extract::Query, response::Redirect};
use keylane::{RecordId, admin::ErrorGroup};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    operator::{Action, Operator},
    repair::Verb,
};
use crate::{
    page::Rendered,
    problem::Problem,
    selection::{MAX_FAILURES, Selection},
    views,
};

const GROUPS: usize = 5;

#[derive(Deserialize)]
pub(crate) struct Confirmed {
    ids: String,
}

pub(crate) async fn confirm(
    Operator(page): Operator,
    Query(verb): Query<Verb>,
    Query(selection): Query<Selection>,
    Query(fields): Query<Vec<(String, String)>>,
) -> Rendered {
    let ticked: Vec<RecordId> =
        fields.iter().filter(|(name, _)| name == "id").filter_map(|(_, id)| id.parse().ok()).collect();
    if ticked.is_empty() && fields.iter().any(|(name, _)| name == "ticked") {
        return Err(Problem::invalid("Select at least one record."));
    }
    let (mut failures, capped) = selection.failures_after(page.admin(), before(&ticked)).await?;
    failures.retain(|failure| ticked.is_empty() || ticked.contains(&failure.id));
    if failures.is_empty() {
        return Err(Problem::not_found("No record matches this filter any more."));
    }
    let (groups, ids) =
        (ErrorGroup::of(&failures), Vec::from_iter(failures.iter().map(|failure| failure.id)));
    let view = json!({
        "verb": verb.as_str(),
        "selection": selection,
        "list": selection.list(),
        "held": selection.held_behind(page.admin(), &ids).await?,
        "ids": ids,
        "cap": (capped && ticked.is_empty()).then_some(MAX_FAILURES),
        "groups": groups.iter().take(GROUPS).map(views::group).collect::<Value>(),
        "others": groups.iter().skip(GROUPS).map(|group| group.records.len()).sum::<usize>(),
    });
    page.render("bulk.html", view).await
}

pub(crate) async fn apply(
    operator: Operator,
    Query(verb): Query<Verb>,
    Query(selection): Query<Selection>,
    Form(confirmed): Form<Confirmed>,
) -> Result<Redirect, Problem> {
    let ids: Option<Vec<RecordId>> = confirmed.ids.split(',').map(|id| id.parse().ok()).collect();
    let mut ids = ids.filter(|ids| ids.len() <= MAX_FAILURES).ok_or_else(|| {
        Problem::invalid(format!(
            "The form must list 1 to {MAX_FAILURES} record ids. Reload it and try again."
        ))
    })?;
    let (requested, (matching, _)) =
        (ids.len(), selection.failures_after(operator.0.admin(), before(&ids)).await?);
    ids.retain(|id| matching.binary_search_by_key(id, |failure| failure.id).is_ok());
    let action = Action {
        name: verb.as_str(),
        subject: format!("{} {ids:?}", if selection.dead { "dead letters" } else { "records" }),
        requested,
        next: selection.list(),
    };
    operator
        .perform(action, |admin| async move {
            Ok(admin.repair(&ids, &[selection.repairable()], &verb.repair()).await?.values().sum())
        })
        .await
}

fn before(ids: &[RecordId]) -> RecordId {
    ids.iter().min().map_or(0, |first| first.saturating_sub(1))
}
