//! Failed records, held records and dead letters, with the same calls for all.

use std::fmt;

use keylane::{
    RecordId, StoreError,
    admin::{Admin, FailureSummary, Failures, Filter, Stage},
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
    /// Records that wait for a retry or their due time. Only repairs select them.
    Waiting(Stage),
}

/// What the command does with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repair {
    /// They are delivered again.
    Retry,
    /// They are deleted.
    Discard,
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
            Self::Failed | Self::Waiting(_) => {
                admin.failed(filter, after, limit).await?.into_iter().map(Listed::from).collect()
            }
            Self::DeadLetters => {
                admin.dead_letters(filter, after, limit).await?.into_iter().map(Listed::from).collect()
            }
        })
    }

    /// Changes one of them. Returns false if the id does not exist.
    pub(super) async fn one(self, admin: &Admin, id: RecordId, repair: Repair) -> Result<bool, StoreError> {
        match (self, repair) {
            (Self::Failed | Self::Waiting(_) | Self::Held, Repair::Retry) => admin.retry(id).await,
            (Self::Held, Repair::Discard) => admin.discard_held(id).await,
            (Self::Failed | Self::Waiting(_), Repair::Discard) => admin.discard(id).await,
            (Self::DeadLetters, Repair::Retry) => admin.retry_dead_letter(id).await,
            (Self::DeadLetters, Repair::Discard) => admin.discard_dead_letter(id).await,
        }
    }

    /// Changes those of them that still exist, and returns their number.
    pub(super) async fn several(
        self,
        admin: &Admin,
        ids: &[RecordId],
        repair: Repair,
    ) -> Result<usize, StoreError> {
        match (self.table(), repair) {
            (Some(table), Repair::Retry) => admin.retry_records(table, ids).await,
            (Some(table), Repair::Discard) => admin.discard_records(table, ids).await,
            (None, _) => {
                let mut changed = 0;
                for id in ids {
                    changed += usize::from(self.one(admin, *id, repair).await?);
                }
                Ok(changed)
            }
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
            let found = admin.records(stage, filter, after, limit).await?;
            found.limitation.iter().filter(|_| after == 0).for_each(|limitation| eprintln!("{limitation}"));
            return Ok(found.items);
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
            Self::Failed | Self::Waiting(_) => Some(Failures::Records),
            Self::DeadLetters => Some(Failures::DeadLetters),
            Self::Held => None,
        }
    }

    /// A count of them, in words.
    pub(super) fn count(self, count: usize) -> impl fmt::Display {
        let noun = match (self, count) {
            (Self::Failed, 1) => "failed record",
            (Self::Failed, _) => "failed records",
            (Self::Waiting(_), 1) => "waiting record",
            (Self::Waiting(_), _) => "waiting records",
            (Self::Held, 1) => "held record",
            (Self::Held, _) => "held records",
            (Self::DeadLetters, 1) => "dead letter",
            (Self::DeadLetters, _) => "dead letters",
        };
        format!("{count} {noun}")
    }

    /// The sentence for ids that do not exist, of so many that were given.
    pub(super) fn none_with(self, ids: &[RecordId], given: usize) -> String {
        let list = ids.iter().map(RecordId::to_string).collect::<Vec<_>>().join(", ");
        let noun = self.count(2).to_string().split_off(2);
        format!("{} of {given} ids are not among the {noun}: {list}; `list` shows those that are", ids.len())
    }
}
