//! Repairs of held records: those that are unroutable or undecodable, and those that wait behind another record.

use async_trait::async_trait;

use super::{FailedRecord, Filter, Repair, StoreError};
use crate::model::record::RecordId;

/// The calls on held records.
#[async_trait]
#[doc(hidden)]
pub trait HeldStore: Send + Sync + 'static {
    /// The ids of at most `limit` held records above `after`, in order.
    async fn held_ids(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<RecordId>, StoreError>;
    /// The records of `ids` that are held, in id order.
    async fn held(&self, ids: &[RecordId]) -> Result<Vec<FailedRecord>, StoreError>;
    /// Repairs held records in one transaction, and releases the lanes that they have stopped. A record behind
    /// another one keeps its place. Returns the number of repaired records.
    async fn repair_held(&self, ids: &[RecordId], repair: &Repair) -> Result<usize, StoreError>;
}
