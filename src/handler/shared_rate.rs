//! Checks the rates that handlers share.

use std::collections::BTreeMap;

use super::{account::LONGEST_INTERVAL, names::is_valid_name};
use crate::rules::rate::{Rate, shared::window};

/// Takes the ids of handlers with their shared rates. Returns the ids of those that have a problem, with the problem.
pub(super) fn problems<'a>(
    users: impl Iterator<Item = (&'a str, &'a (String, Rate))>,
) -> Vec<(String, String)> {
    let mut first_users = BTreeMap::new();
    let problem_of = |(id, (name, limit)): (&'a str, &'a (String, Rate))| {
        let (first, first_limit) = first_users.entry(name).or_insert((id, limit));
        let problem = if !is_valid_name(name) {
            format!("the name {name:?} of its shared rate must have 1 to 128 letters, digits or ._-:/")
        } else if let Some(problem) = limit.problem() {
            format!("its shared {problem}")
        } else if limit.interval() > LONGEST_INTERVAL {
            format!(
                "its shared rate has a call every {:?}, but must have at least one a day",
                limit.interval()
            )
        } else if first_limit.interval() != limit.interval() || window(**first_limit) != window(*limit) {
            format!(
                "its shared rate {name:?} has another limit in {first}: give both the same calls and period, or different names"
            )
        } else {
            return None;
        };
        Some((id.to_owned(), problem))
    };
    users.filter_map(problem_of).collect()
}
