//! Finds the records that a URL names. Pages and their actions share this, so they agree on the set.

use std::{cmp::Reverse, collections::BTreeMap};

use keylane::{
    RecordId,
    admin::{Admin, DeadLetter, FailureSummary, Failures, Filter, RecordDetail},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{format::query_value, problem::Problem};

/// The most failures that are read for a page or changed by a bulk action.
pub(crate) const MAX_FAILURES: usize = 10_000;
pub(crate) const PAGE_SIZE: usize = 50;

/// The position in a list.
#[derive(Deserialize)]
pub(crate) struct Cursor {
    #[serde(default)]
    pub(crate) after: RecordId,
}

/// Conditions on a list. An empty one matches everything.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Selection {
    pub(crate) dead: bool,
    handler: String,
    key: String,
    group: String,
}

impl Selection {
    pub(crate) fn table(&self) -> Failures {
        if self.dead { Failures::DeadLetters } else { Failures::Records }
    }

    pub(crate) fn filter(&self) -> Filter {
        let mut filter = Filter::all();
        if !self.handler.is_empty() {
            filter = filter.handler(self.handler.as_str());
        }
        if !self.key.is_empty() {
            filter = filter.key(self.key.as_str());
        }
        filter
    }

    /// The query string of the conditions other than the group.
    pub(crate) fn query(&self) -> String {
        format!("dead={}&handler={}&key={}", self.dead, query_value(&self.handler), query_value(&self.key))
    }

    /// Returns the matching failures in id order, and whether the read reached [`MAX_FAILURES`].
    pub(crate) async fn failures(&self, admin: &Admin) -> Result<(Vec<FailureSummary>, bool), Problem> {
        let mut failures = admin.failures(self.table(), &self.filter(), 0, MAX_FAILURES).await?;
        let capped = failures.len() == MAX_FAILURES;
        failures.retain(|failure| self.group.is_empty() || group_id(failure) == self.group);
        Ok((failures, capped))
    }
}

/// Failures of one handler with the same error, apart from numbers and ids.
pub(crate) struct Group<'a> {
    pub(crate) id: String,
    pub(crate) first: &'a FailureSummary,
    pub(crate) count: usize,
    pub(crate) varies: bool,
}

/// Groups failures, the largest group first.
pub(crate) fn groups(failures: &[FailureSummary]) -> Vec<Group<'_>> {
    let mut groups = BTreeMap::new();
    for failure in failures {
        let id = group_id(failure);
        let group = groups.entry(id.clone()).or_insert(Group { id, first: failure, count: 0, varies: false });
        group.count += 1;
        group.varies |= failure.error != group.first.error;
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| (Reverse(group.count), group.first.id));
    groups
}

/// A hash, which keeps error text out of URLs and access logs.
fn group_id(failure: &FailureSummary) -> String {
    let hash = Sha256::digest(format!("{}\0{}", failure.lane.handler, pattern(&failure.error)));
    format!("{:032x}", hash.iter().take(16).fold(0_u128, |id, byte| (id << 8) | u128::from(*byte)))
}

/// Masks the words that contain a digit. Status codes stay: a 503 and a 400 call for different repairs.
fn pattern(error: &str) -> String {
    let mut words: Vec<&str> = Vec::new();
    for word in error.split(|c: char| !c.is_alphanumeric() && c != '-').filter(|word| !word.is_empty()) {
        let follows = |label| words.last().is_some_and(|last| last.eq_ignore_ascii_case(label));
        let is_code = ["http", "status", "code", "error", "returned", "answered"].into_iter().any(follows);
        words.push(if !is_code && word.contains(|c: char| c.is_ascii_digit()) { "#" } else { word });
    }
    words.join(" ")
}

/// Names one record or dead letter.
#[derive(Clone, Copy, Deserialize)]
pub(crate) struct Target {
    pub(crate) id: RecordId,
    #[serde(default)]
    pub(crate) dead: bool,
}

impl Target {
    pub(crate) async fn record(self, admin: &Admin) -> Result<RecordDetail, Problem> {
        admin.record(self.id).await?.ok_or_else(|| self.missing())
    }

    pub(crate) async fn dead_letter(self, admin: &Admin) -> Result<Option<DeadLetter>, Problem> {
        let next = admin.dead_letters(&Filter::all(), self.id.saturating_sub(1), 1).await?;
        Ok(next.into_iter().find(|letter| letter.id == self.id))
    }

    pub(crate) fn missing(self) -> Problem {
        Problem::not_found(format!(
            "There is no record {}. It may have been delivered or discarded.",
            self.id
        ))
    }
}
