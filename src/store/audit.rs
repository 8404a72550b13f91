//! Checks of the server and the tables, at the start and while the workers run.

use std::time::Duration;

use async_trait::async_trait;

use super::StoreError;
use crate::{model::name::Name, partition::PartitionSet};

/// The lanes of a handler that wait behind unroutable or undecodable records of one type.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct UnroutableLanes {
    pub(crate) handler: Name,
    /// `None` if the record is gone, or belongs to another member of the group.
    pub(crate) record_type: Option<String>,
    /// The longest wait.
    pub(crate) waited: Duration,
}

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

/// A setup that can work, but often is not what was intended. See [`Admin::warnings`](crate::admin::Admin::warnings).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}; {remedy}")]
#[non_exhaustive]
pub struct Warning {
    /// Its subject.
    pub kind: WarningKind,
    /// What was found, and its consequence.
    pub problem: String,
    /// What to do about it.
    pub remedy: String,
}

/// The subject of a [`Warning`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WarningKind {
    /// Row-level security can hide rows from this user. It degrades the health of workers.
    Policies,
    /// The tables or routines that this connection finds are not all in the expected schema.
    Location,
    /// A migration has left an index to be rebuilt.
    Index,
    /// The installed routines can lose events of SQL producers.
    Routines,
}

/// The checks that are repeated while the workers run.
#[async_trait]
#[doc(hidden)]
pub trait AuditStore: Send + Sync + 'static {
    /// All settings that break a guarantee. Changes nothing.
    async fn findings(&self) -> Result<Vec<Finding>, StoreError>;
    /// The warnings about the setup.
    async fn warnings(&self) -> Result<Vec<Warning>, StoreError> {
        Ok(Vec::new())
    }
    /// The unroutable lanes by handler and type. Like `release_orphans`, it reads a
    /// window of the stopped lanes, which moves on from call to call.
    async fn unroutable(&self) -> Result<Vec<UnroutableLanes>, StoreError>;
    /// Releases lanes of these partitions whose stopping record was deleted by hand, and drops the crash counts of
    /// such records. Returns whether a lane was released.
    async fn release_orphans(&self, partitions: PartitionSet) -> Result<bool, StoreError>;
}
