//! Locks that end with their database session, by which peers notice a crash.

use std::sync::Arc;

use async_trait::async_trait;

use super::{ErrorClass, Notifier, StoreError};
use crate::model::instance::{DeclaredLock, InstanceId};

/// The calls of early takeover.
#[async_trait]
#[doc(hidden)]
pub trait SessionLockStore: Send + Sync + 'static {
    /// Opens a session and takes the lock with this key on it, without waiting.
    async fn lock_session(&self, key: i64) -> Result<Box<dyn SessionLock>, StoreError>;
    /// Writes the key into the instance's row and increments its beat. Keys only grow, so a delayed write cannot
    /// replace a later one. Returns false for a lower key, or if the instance is not live.
    async fn declare_lock(&self, me: InstanceId, key: i64) -> Result<bool, StoreError>;
}

/// A session with its lock. Only dropping it ends the session on this side: after a network partition, peers must
/// not find the lock free before it is withdrawn.
#[async_trait]
#[doc(hidden)]
pub trait SessionLock: Send {
    /// The locks of all live instances. Fails unless this session still holds its own. Has no time limit, and must
    /// not be called again after a failure or cancellation.
    async fn check(&mut self) -> Result<Vec<DeclaredLock>, StoreError>;
    /// A notifier that listens on this session between its checks, if the database has notifications.
    fn notifier(&self) -> Option<Arc<dyn Notifier>> {
        None
    }
    /// Whether an open transaction of a handler would keep the lock from being withdrawn.
    fn has_one_writer(&self) -> bool {
        false
    }
    /// Ends the session and tells the server, which would otherwise log an aborted connection.
    async fn close(self: Box<Self>) {}
}

pub(super) fn not_held(call: &'static str) -> StoreError {
    StoreError::new(call, ErrorClass::Reconnect, "this session does not hold the lock")
}
