//! Finds the records that a URL names. Pages and their actions share this, so they agree on the set.

use axum::{
    extract::{FromRequestParts, Query},
    http::request::Parts,
};
use keylane::{
    RecordId, RecordTypes,
    admin::{Admin, DeadLetter, FailureSummary, Failures, Filter, RecordDetail, Repairable, Stage},
};
use serde::{Deserialize, Serialize};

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
    pub(crate) handler: String,
    key: String,
    /// A type or pattern. Like the group, it is compared in memory.
    #[serde(rename = "type")]
    record_type: String,
    group: String,
    /// A state of the page Records. Without one, failures are meant.
    pub(crate) state: String,
}

impl Selection {
    pub(crate) fn table(&self) -> Failures {
        if self.dead { Failures::DeadLetters } else { Failures::Records }
    }

    /// The only state that an action on this list may change.
    pub(crate) fn repairable(&self) -> Repairable {
        let named = Repairable::BY_ID.iter().copied().find(|state| state.as_str() == self.state);
        if self.dead { Repairable::DeadLetter } else { named.unwrap_or(Repairable::Failed) }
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
        let mut query = format!(
            "dead={}&handler={}&key={}",
            self.dead,
            query_value(&self.handler),
            query_value(&self.key)
        );
        if self.is_by_type() {
            query += &format!("&type={}", query_value(&self.record_type));
        }
        query
    }

    pub(crate) fn is_by_type(&self) -> bool {
        !self.record_type.is_empty()
    }

    pub(crate) fn is_by_group(&self) -> bool {
        !self.group.is_empty()
    }

    pub(crate) fn retain_type(&self, records: &mut Vec<FailureSummary>) {
        if self.is_by_type() {
            let types = RecordTypes::types([&self.record_type]);
            records.retain(|record| types.takes(&record.record_type));
        }
    }

    /// The page that lists these records.
    pub(crate) fn list(&self) -> String {
        match &*self.state {
            "" => format!("failures?{}", self.query()),
            state => format!("records?state={}&{}", query_value(state), self.query()),
        }
    }

    /// Like [`list`](Self::list), within the chosen group.
    pub(crate) fn list_of_group(&self) -> String {
        match &*self.group {
            "" => self.list(),
            group => format!("{}&group={}", self.list(), query_value(group)),
        }
    }

    /// Returns the matching failures in id order, and whether the read reached [`MAX_FAILURES`].
    pub(crate) async fn failures(&self, admin: &Admin) -> Result<(Vec<FailureSummary>, bool), Problem> {
        self.failures_after(admin, 0).await
    }

    pub(crate) async fn failures_after(
        &self,
        admin: &Admin,
        after: RecordId,
    ) -> Result<(Vec<FailureSummary>, bool), Problem> {
        let waiting =
            [Stage::Retrying, Stage::Scheduled].into_iter().find(|stage| stage.as_str() == self.state);
        let mut failures = match waiting {
            Some(stage) if !self.dead => {
                admin.records(stage, &self.filter(), after, MAX_FAILURES).await?.items
            }
            None if ["", "failed"].contains(&&*self.state) => {
                admin.failures(self.table(), &self.filter(), after, MAX_FAILURES).await?
            }
            _ => return Err(Problem::invalid("The state must be failed, retrying or scheduled.")),
        };
        let capped = failures.len() == MAX_FAILURES;
        self.retain_type(&mut failures);
        failures.retain(|failure| self.group.is_empty() || failure.is_in_group(&self.group));
        Ok((failures, capped))
    }

    /// The number of records that wait behind these. A dead letter holds none.
    pub(crate) async fn held_behind(&self, admin: &Admin, ids: &[RecordId]) -> Result<u64, Problem> {
        Ok(if self.dead { 0 } else { admin.held_behind(ids).await? })
    }
}

/// The parameter `key`, which is never empty.
pub(crate) struct Key(pub(crate) String);

impl<S: Sync> FromRequestParts<S> for Key {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        #[derive(Deserialize)]
        struct Given {
            key: String,
        }
        let key = Query::try_from_uri(&parts.uri).ok().map(|Query(Given { key })| key);
        key.filter(|key| !key.is_empty())
            .map(Self)
            .ok_or_else(|| Problem::invalid("Enter a key, a record id or an event id."))
    }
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
            "Record {} is not awaiting delivery. It may have been delivered, discarded or erased.",
            self.id
        ))
    }
}
