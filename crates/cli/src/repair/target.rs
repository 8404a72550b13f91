//! Failed records, held records and dead letters, with the same calls for all.

use std::fmt;

use keylane::{
    RecordId, StoreError,
    admin::{Admin, FailureSummary, Failures, Filter, Repairable, Stage},
};

use super::listed::Listed;

/// The table of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// Records that have failed and are still in their lanes.
    Failed,
    /// Records that are unroutable or wait behind another record. They are never retried in bulk.
    Held,
    /// Records that were moved into the table of dead letters.
    DeadLetters,
    /// Records that wait for a retry or their due time.
    Waiting(Stage),
    /// Retrying records that have used up their retries.
    SlowRetries,
    /// Records that their handler has deferred, or that wait for the rate of their account.
    Deferred,
}

impl Target {
    /// A page, by ids above `after`.
    pub(super) async fn page(
        self,
        admin: &Admin,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<Listed>, StoreError> {
        Ok(match self {
            Self::Held => admin.held(filter, after, limit).await?.into_iter().map(Listed::from).collect(),
            Self::Failed => {
                let page = admin.failed(filter, after, limit).await?.into_iter();
                page.map(|record| Listed::from(record).in_state(Stage::Failed.as_str(), None)).collect()
            }
            Self::Waiting(_) | Self::SlowRetries | Self::Deferred => {
                let page = self.summaries(admin, filter, after, limit).await?;
                self.by_id(admin, &Vec::from_iter(page.iter().map(|record| record.id))).await?
            }
            Self::DeadLetters => {
                admin.dead_letters(filter, after, limit).await?.into_iter().map(Listed::from).collect()
            }
        })
    }

    /// Those of them that a repair by id would change.
    pub(super) async fn by_id(self, admin: &Admin, ids: &[RecordId]) -> Result<Vec<Listed>, StoreError> {
        let mut listed = Vec::new();
        for id in ids {
            if self == Self::DeadLetters {
                let next = admin.dead_letters(&Filter::all(), id - 1, 1).await?;
                listed.extend(next.into_iter().filter(|letter| letter.id == *id).map(Listed::from));
            } else if let Some(found) = admin.record(*id).await?
                && found.repairable.is_some_and(|state| self.states(true).contains(&state))
            {
                let state = found.state();
                listed.push(Listed::from(found.record).in_state(state, found.due_in));
            }
        }
        Ok(listed)
    }

    /// The states that a repair may change.
    pub(super) fn states(self, is_by_id: bool) -> &'static [Repairable] {
        match self {
            Self::Failed if is_by_id => Repairable::BY_ID,
            Self::Failed => &[Repairable::Failed],
            Self::Held => Repairable::HELD,
            Self::DeadLetters => &[Repairable::DeadLetter],
            Self::Waiting(Stage::Retrying) | Self::SlowRetries => &[Repairable::Retrying],
            Self::Waiting(_) => &[Repairable::Scheduled],
            Self::Deferred => &[Repairable::Deferred],
        }
    }

    /// A page without payloads.
    pub(super) async fn summaries(
        self,
        admin: &Admin,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<FailureSummary>, StoreError> {
        if let Self::Waiting(stage) = self {
            return Ok(admin.records(stage, filter, after, limit).await?.items);
        }
        if self == Self::SlowRetries {
            return admin.slow_retries(filter, after, limit).await;
        }
        if self == Self::Deferred {
            return admin.deferred(filter, after, limit).await;
        }
        match self.table() {
            Some(table) => admin.failures(table, filter, after, limit).await,
            None => Ok(admin
                .held(filter, after, limit.min(100))
                .await?
                .into_iter()
                .map(FailureSummary::from)
                .collect()),
        }
    }

    /// The records that wait behind these. A dead letter holds none, and held records may be among the selected ones.
    pub(super) async fn held_behind(self, admin: &Admin, ids: &[RecordId]) -> Result<u64, StoreError> {
        if self.table() == Some(Failures::Records) { admin.held_behind(ids).await } else { Ok(0) }
    }

    fn table(self) -> Option<Failures> {
        match self {
            Self::Failed | Self::Waiting(_) | Self::SlowRetries | Self::Deferred => Some(Failures::Records),
            Self::DeadLetters => Some(Failures::DeadLetters),
            Self::Held => None,
        }
    }

    /// A count of them, in words.
    pub(super) fn count(self, count: usize) -> impl fmt::Display {
        counted(self.states(false)[0], count)
    }

    /// The sentence for ids that do not exist, of so many that were given.
    pub(super) fn none_with(self, ids: &[RecordId], given: usize) -> String {
        let list = ids.iter().map(RecordId::to_string).collect::<Vec<_>>().join(", ");
        let noun = self.count(2).to_string().split_off(2);
        format!("{} of {given} ids are not among the {noun}: {list}; `list` shows those that are", ids.len())
    }
}

/// A number of records in this state, in words.
pub(super) fn counted(state: Repairable, count: usize) -> String {
    let noun = if state == Repairable::DeadLetter { "" } else { " record" };
    format!("{count} {}{noun}{}", state.as_str(), if count == 1 { "" } else { "s" })
}
