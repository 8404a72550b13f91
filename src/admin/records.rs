//! Single records, and repairs of an explicit set of failures.

use super::{Admin, Repairable};
use crate::{
    model::record::{RecordId, Status},
    store::{FailedRecord, FailureSummary, Filter, Repair, StoreError},
    telemetry::backlog::Stage,
};

const LARGEST_PAGE: usize = 10_000;

/// Where failures are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failures {
    /// Failed records, which are still in their lanes. Repairs by id also reach [other states](Repairable::BY_ID).
    Records,
    /// The dead letter table.
    DeadLetters,
}

impl Failures {
    fn states(self) -> &'static [Repairable] {
        if self == Self::Records { Repairable::BY_ID } else { &[Repairable::DeadLetter] }
    }
}

/// A record of any status.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RecordDetail {
    /// Its content.
    pub record: FailedRecord,
    /// Its status.
    pub status: Status,
    /// Its state, if it can be repaired.
    pub repairable: Option<Repairable>,
    /// The time until it is due, if that is in the future.
    pub due_in: Option<std::time::Duration>,
    stage: Option<Stage>,
}

impl RecordDetail {
    /// The name of its state: that of its [`Stage`], or else `unroutable` or `completed`.
    pub fn state(&self) -> &'static str {
        match self.repairable {
            Some(state @ Repairable::Unroutable) => state.as_str(),
            _ => self.stage.map_or("completed", Stage::as_str),
        }
    }
}

impl Admin {
    /// Reads a record with its payload, in two statements. Archived records and dead letters are not included.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert_eq!(admin.record(record).await?.map(|found| found.status), Some(Status::Failed));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn record(&self, id: RecordId) -> Result<Option<RecordDetail>, StoreError> {
        let Some(state) = self.store.record_states(&[id]).await?.pop() else { return Ok(None) };
        Ok(self.store.any_record(id).await?.map(|record| RecordDetail {
            record,
            status: state.status,
            stage: state.stage,
            repairable: Repairable::of(&state),
            due_in: state.due_in.filter(|_| !state.claimed),
        }))
    }

    /// Lists up to 10,000 failures with an id above `after`, in id order and without payloads. Two statements.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let page = admin.failures(keylane::admin::Failures::Records, &Filter::all(), 0, 1_000).await?;
    /// assert_eq!(page[0].id, record);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn failures(
        &self,
        of: Failures,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<FailureSummary>, StoreError> {
        let (store, limit) = (&self.store, limit.min(LARGEST_PAGE));
        if of == Failures::DeadLetters {
            return store.dead_letter_summaries(&store.dead_letter_ids(filter, after, limit).await?).await;
        }
        let states = store.record_states(&store.failed_ids(filter, after, limit).await?).await?;
        Ok(states
            .into_iter()
            .filter(|state| state.status == Status::Failed)
            .map(|state| state.summary)
            .collect())
    }

    /// Retries exactly these failures, a hundred per transaction. Returns how many of them were still there.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert_eq!(admin.retry_records(keylane::admin::Failures::Records, &[record]).await?, 1);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn retry_records(&self, of: Failures, ids: &[RecordId]) -> Result<usize, StoreError> {
        self.repair_some(ids, of.states(), &Repair::Retry).await
    }

    /// Deletes exactly these failures, a hundred per transaction. Returns how many of them were still there.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert_eq!(admin.discard_records(keylane::admin::Failures::Records, &[record]).await?, 1);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn discard_records(&self, of: Failures, ids: &[RecordId]) -> Result<usize, StoreError> {
        self.repair_some(ids, of.states(), &Repair::Discard).await
    }
}
