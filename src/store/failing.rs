//! For how long records have been failing. `retry.max_unavailable` is measured by this, so it outlives a process.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;

use super::{NO_HANDLER, StoreError, is_deferral};
use crate::model::record::RecordId;

/// Whether a retry with this error starts the time for which its record is failing.
pub(crate) fn is_failure(error: &str) -> bool {
    !is_deferral(error) && error != NO_HANDLER
}

/// Reads of the records that wait for their targets.
#[async_trait]
#[doc(hidden)]
pub trait FailingStore: Send + Sync + 'static {
    /// For how long those of these records have been failing that are.
    async fn failing_for(&self, ids: &[RecordId]) -> Result<BTreeMap<RecordId, Duration>, StoreError>;

    /// Those of these records that are still to be delivered.
    async fn still_waiting(&self, ids: &[RecordId]) -> Result<Vec<RecordId>, StoreError>;
}
