//! Checks of the server and the tables, at the start and while the workers run.

use std::time::Duration;

use async_trait::async_trait;

use super::StoreError;
use crate::{model::name::Name, partition::PartitionSet};

/// A setting of the database that breaks a guarantee.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}: run `{repair}`")]
#[doc(hidden)]
pub struct Finding {
    /// What is wrong, and its consequence.
    pub problem: String,
    /// The statement that corrects it.
    pub repair: String,
}

/// The checks that are repeated while the workers run.
#[async_trait]
#[doc(hidden)]
pub trait AuditStore: Send + Sync + 'static {
    /// All settings that break a guarantee. Changes nothing.
    async fn findings(&self) -> Result<Vec<Finding>, StoreError>;
    /// Up to 100 handlers with unroutable lanes, each with its longest wait. Like `release_orphans`, it reads a
    /// window of the stopped lanes, which moves on from call to call.
    async fn unroutable(&self) -> Result<Vec<(Name, Duration)>, StoreError>;
    /// Releases lanes of these partitions whose stopping record was deleted by hand, and drops the crash counts of
    /// such records. Returns whether a lane was released.
    async fn release_orphans(&self, partitions: PartitionSet) -> Result<bool, StoreError>;
}
