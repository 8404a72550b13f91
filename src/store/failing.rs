//! For how long records have been failing. `retry.max_unavailable` is measured by this, so it outlives a process.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;

use super::StoreError;
use crate::model::record::RecordId;

/// Reads of the records that wait for their targets.
#[async_trait]
#[doc(hidden)]
pub trait FailingStore: Send + Sync + 'static {
    /// For how long those of these records have been failing that are.
    async fn failing_for(&self, ids: &[RecordId]) -> Result<BTreeMap<RecordId, Duration>, StoreError>;

    /// Those of these records that are still to be delivered.
    async fn still_waiting(&self, ids: &[RecordId]) -> Result<Vec<RecordId>, StoreError>;
}
