//! Single records, and repairs of an explicit set of failures.

use super::{Admin, STEP};
use crate::{
    model::record::{RecordId, Status},
    store::{FailedRecord, FailureSummary, Filter, Repair, StoreError},
};

const LARGEST_PAGE: usize = 10_000;

/// Where failures are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failures {
    /// Failed records, which are still in their lanes. Repairs by id also reach waiting and delayed ones.
    Records,
    /// The dead letter table.
    DeadLetters,
}

/// A record of any status.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RecordDetail {
    /// Its content.
    pub record: FailedRecord,
    /// Its status.
    pub status: Status,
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
        Ok(self.store.any_record(id).await?.map(|record| RecordDetail { record, status: state.status }))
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
        self.repair_records(of, ids, &Repair::Retry).await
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
        self.repair_records(of, ids, &Repair::Discard).await
    }

    async fn repair_records(
        &self,
        of: Failures,
        ids: &[RecordId],
        repair: &Repair,
    ) -> Result<usize, StoreError> {
        let (mut ids, mut changed) = (ids.to_vec(), 0);
        ids.sort_unstable();
        self.announce(repair).await?;
        for ids in ids.chunks(STEP) {
            changed += match of {
                Failures::Records => {
                    // In this order, a record that fails again at once is not counted twice.
                    self.store.repair_waiting(ids, *repair == Repair::Discard).await?
                        + self.store.repair_all(ids, repair).await?
                }
                Failures::DeadLetters => self.store.take_dead_letters(ids, *repair == Repair::Retry).await?,
            };
            self.tell_workers();
        }
        // A circuit may have looked for its probe before the records were due.
        self.announce(repair).await?;
        Ok(changed)
    }
}
