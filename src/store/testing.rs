//! What `keylane::testing` needs from a store. These calls scan the whole table.

use async_trait::async_trait;

use super::{FailedRecord, StoreError};

/// The calls behind the helpers for users' tests.
#[async_trait]
pub trait TestingStore: Send + Sync + 'static {
    /// The first records that are not completed, in id order.
    async fn unfinished(&self, limit: usize) -> Result<Vec<FailedRecord>, StoreError>;

    /// Whether any record is pending, due or claimed.
    async fn has_work(&self) -> Result<bool, StoreError>;

    /// Makes every record that is waiting for a retry due now.
    async fn skip_backoff(&self) -> Result<(), StoreError>;

    /// Replaces the records that are not due yet by pending ones, in the order of their due times and then ids.
    async fn skip_delays(&self) -> Result<(), StoreError>;
}
