//! Notifications between processes, on databases that have them.

use std::time::Duration;

use async_trait::async_trait;

use super::StoreError;
use crate::partition::PartitionSet;

/// Tells other processes that there may be work. A notification is a hint: polls find the work as well.
#[async_trait]
#[doc(hidden)]
pub trait Notifier: Send + Sync + 'static {
    /// Tells all listeners that these partitions have new records.
    async fn notify(&self, written: PartitionSet) -> Result<(), StoreError>;
    /// Begins to listen.
    ///
    /// # Errors
    /// An error of class [`Setup`](super::ErrorClass::Setup) if notifications do not arrive here.
    async fn listen(&self) -> Result<Box<dyn Listener>, StoreError>;
    /// Closes the notifying connection if it has sent nothing for `unused_for`.
    async fn close_idle(&self, unused_for: Duration);
}

/// Receives the notifications of other processes.
#[async_trait]
#[doc(hidden)]
pub trait Listener: Send {
    /// Waits for a notification. Returns its partitions, or all if it names none.
    async fn recv(&mut self) -> Result<PartitionSet, StoreError>;
}
