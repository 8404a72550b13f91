//! Retries or discards a filtered set of failures.
//!
//! The confirmation form carries the ids that it counted, so a record that fails later is never included. Neither is one
//! that has stopped matching the filter or, in a discard, one that has since failed with another error. The address of a confirmation has the range of those ids, so that the browser's
//! history does not bring it back for other records.

use std::collections::BTreeMap;

use axum::{
    Form,
    extract::{Query, RawQuery},
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use keylane::{
    RecordId,
    admin::{ErrorGroup, Repairable},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    operator::{Action, Operator},
    repair::Verb,
};
use crate::{
    page::Page,
    problem::Problem,
    selection::{MAX_FAILURES, Selection},
    views,
};

const GROUPS: usize = 5;

#[derive(Deserialize)]
pub(crate) struct Confirmed {
    ids: String,
    /// The error group of each, if failed records are discarded.
    #[serde(default)]
    errors: String,
}

/// The lowest and the highest id that a confirmation has counted.
#[derive(Deserialize)]
pub(crate) struct Counted {
    first: Option<RecordId>,
    last: Option<RecordId>,
    /// Whether the search for them had reached its limit.
    #[serde(default)]
    capped: bool,
}

pub(crate) async fn confirm(
    Operator(page): Operator,
    Query(verb): Query<Verb>,
    Query(selection): Query<Selection>,
    Query(counted): Query<Counted>,
    Query(fields): Query<Vec<(String, String)>>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let ticked: Vec<RecordId> =
        fields.iter().filter(|(name, _)| name == "id").filter_map(|(_, id)| id.parse().ok()).collect();
    if ticked.is_empty() && fields.iter().any(|(name, _)| name == "ticked") {
        let list = page.origin.unwrap_or_else(|| selection.list_of_group());
        return Ok(Redirect::to(&format!("{list}&done=select&changed=0&of=1")).into_response());
    }
    let after = counted.first.map_or(before(&ticked), |first| first.saturating_sub(1));
    let (mut failures, capped) = selection.failures_after(page.admin(), after).await?;
    failures.retain(|failure| ticked.is_empty() || ticked.contains(&failure.id));
    failures.retain(|failure| counted.last.is_none_or(|last| failure.id <= last));
    let ids = Vec::from_iter(failures.iter().map(|failure| failure.id));
    // Records within the range can fail later, such as those that the action has released.
    if counted.first.is_some_and(|first| ids.first() != Some(&first)) {
        let detail = "This confirmation no longer applies: it was used, or its records have changed.";
        return Err(Problem::new(StatusCode::GONE, "Out of date", detail).back_to(selection.list()));
    }
    let (Some(first), Some(last)) = (ids.first(), ids.last()) else {
        return Err(Problem::not_found("No record matches this filter any more.").back_to(selection.list()));
    };
    if ticked.is_empty() && counted.first.is_none() {
        let address = format!("bulk?{}&first={first}&last={last}&capped={capped}", query.unwrap_or_default());
        return Ok(Redirect::to(&address).into_response());
    }
    let groups = ErrorGroup::of(&failures);
    let group_of =
        BTreeMap::from_iter(groups.iter().flat_map(|group| group.records.iter().map(|id| (id, &group.id))));
    let is_final = matches!(verb, Verb::Discard) && selection.repairable() == Repairable::Failed;
    let view = json!({
        "errors": is_final.then(|| Vec::from_iter(ids.iter().map(|id| group_of.get(id)))),
        "verb": verb.as_str(),
        "selection": selection,
        "list": selection.list_of_group(),
        "held": selection.held_behind(page.admin(), &ids).await?,
        "ids": ids,
        "cap": counted.capped.then_some(MAX_FAILURES),
        "groups": groups.iter().take(GROUPS).map(views::group).collect::<Value>(),
        "others": groups.iter().skip(GROUPS).map(|group| group.records.len()).sum::<usize>(),
    });
    Ok(page.render("bulk.html", view).await?.into_response())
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
    let mut shown = confirmed.errors.split_terminator(',');
    ids.retain(|id| {
        let (group, found) = (shown.next(), matching.binary_search_by_key(id, |failure| failure.id));
        found.is_ok_and(|at| group.is_none_or(|group| matching[at].is_in_group(group)))
    });
    let next = next_list(&operator.0, &selection, &ids).await?;
    let action = Action {
        name: verb.as_str(),
        subject: format!("{} {ids:?}", if selection.dead { "dead letters" } else { "records" }),
        requested,
        next,
    };
    operator
        .perform(action, |admin| async move {
            Ok(admin.repair(&ids, &[selection.repairable()], &verb.repair()).await?.values().sum::<usize>())
        })
        .await
}

/// The list that the operator has come from, unless it shows only an error group of which nothing will remain.
async fn next_list(page: &Page, selection: &Selection, ids: &[RecordId]) -> Result<String, Problem> {
    let list = page.list.clone().unwrap_or_else(|| selection.list_of_group());
    if selection.is_by_group() && list.contains("group=") {
        let (group, _) = selection.failures(page.admin()).await?;
        if group.len() <= ids.len() {
            return Ok(selection.list());
        }
    }
    Ok(list)
}

fn before(ids: &[RecordId]) -> RecordId {
    ids.iter().min().map_or(0, |first| first.saturating_sub(1))
}
