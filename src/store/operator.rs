//! Changes by an operator to records that workers may be about to deliver, and what the workers must do about them.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use super::{History, Repair, StoreError};
use crate::{
    model::record::{RecordId, Undelivered},
    telemetry::backlog::Stage,
};

/// What operators have asked of the workers. Following a request twice is harmless, so none is ever removed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    /// Counts retries. Each ends the pauses of sinks, and has open circuits probed.
    pub(crate) retries: u64,
    /// Partitions and generations whose owners must release them, and thereby forget their records.
    pub(crate) releases: BTreeMap<u8, i64>,
}

/// The rows that [`Admin::erase_key`](crate::admin::Admin::erase_key) has deleted, or would delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Erased {
    /// Records of any status.
    pub records: u64,
    /// Archived records.
    pub archived: u64,
    /// Dead letters.
    pub dead_letters: u64,
    /// Dedup keys that are stored as belonging to this key alone.
    pub dedup_keys: u64,
    /// How many of the records and dead letters each handler has not received.
    pub undelivered: BTreeMap<String, u64>,
    /// The highest id among the records, archived records and dead letters.
    pub newest: Option<RecordId>,
    /// The longest time left of a claim on one of the records.
    pub(crate) claimed_for: Duration,
}

/// The undelivered records of a handler within a range of ids.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct BacklogPage {
    /// The newest first.
    pub(crate) records: Vec<BacklogRecord>,
    /// The highest id of the next page, if there may be one.
    pub(crate) next: Option<RecordId>,
}

#[derive(Debug)]
pub(crate) struct BacklogRecord {
    pub(crate) id: RecordId,
    pub(crate) record_type: String,
    pub(crate) stage: Stage,
}

#[async_trait]
#[doc(hidden)]
pub trait OperatorStore: Send + Sync + 'static {
    /// What operators have asked of the workers.
    async fn requests(&self) -> Result<Requests, StoreError>;
    /// Changes the requests.
    async fn request(&self, change: &(dyn for<'r> Fn(&'r mut Requests) + Sync)) -> Result<(), StoreError>;
    /// Repairs those records that wait for a retry or their due time, and returns their number. A payload is replaced only
    /// before that time, because a worker may have read it since.
    async fn repair_waiting(&self, ids: &[RecordId], repair: &Repair) -> Result<usize, StoreError>;
    /// Replaces the payloads of those records that no worker can have read, in one transaction, and returns their ids. Failed
    /// ones are delivered again. Waiting ones keep their due time, unless they are among `retrying`.
    async fn replace_together(
        &self,
        ids: &[RecordId],
        retrying: &[RecordId],
        payload: &[u8],
    ) -> Result<Vec<RecordId>, StoreError>;
    /// Reads a bounded number of rows, from the id `to` downwards.
    async fn undelivered(&self, handler: &str, to: RecordId) -> Result<BacklogPage, StoreError>;
    /// Deletes those of the records that are not completed, and resumes the lanes that they have stopped. Returns their number.
    async fn discard_undelivered(&self, ids: &[RecordId]) -> Result<usize, StoreError>;
    /// The count of the cluster's changes, which every discard raises in its transaction.
    async fn changes(&self) -> Result<i64, StoreError>;
    /// Those of the records that have not been deleted.
    async fn existing(&self, ids: &[RecordId]) -> Result<Vec<RecordId>, StoreError>;
    /// Deletes the rows of a key, the newest first, so that no held record is released.
    async fn erase(&self, key: &str, dry_run: bool) -> Result<Erased, StoreError>;
    /// Those of the records that were completed without a delivery.
    async fn marks(
        &self,
        of: History,
        ids: &[RecordId],
    ) -> Result<BTreeMap<RecordId, Undelivered>, StoreError>;
}
