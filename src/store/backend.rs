//! A whole store: all traits of the store in one object.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;

use super::{
    AdminStore, AuditStore, ClaimStore, ClusterStore, DeadLetterStore, FailingStore, HeldStore,
    KeyHistoryStore, KeyStore, LookaheadStore, MonitorStore, Notifier, OperatorStore, RateStore, RecordStore,
    SchemaStore, SearchStore, SessionLockStore, StoreError, TestingStore, TimingStore,
};
use crate::rules::fetch::horizon::Server;

/// All traits of the store, and what concerns its connections.
#[async_trait]
#[doc(hidden)]
pub trait Store:
    RecordStore
    + ClusterStore
    + SessionLockStore
    + ClaimStore
    + AdminStore
    + AuditStore
    + OperatorStore
    + HeldStore
    + DeadLetterStore
    + FailingStore
    + KeyHistoryStore
    + KeyStore
    + LookaheadStore
    + MonitorStore
    + SchemaStore
    + SearchStore
    + TestingStore
    + TimingStore
    + RateStore
{
    /// Whether the heartbeat may have a thread and a runtime of its own.
    fn own_thread(&self) -> bool;
    /// The same database over separate connections, for the runtime of the heartbeat.
    fn for_heartbeat(&self) -> Arc<dyn Store>;
    /// The same database over separate connections, as long as this server answers. If another server
    /// answers, calls fail.
    fn bound_to(&self, server: Server) -> Arc<dyn Store>;
    /// Returns when a server has answered that is not the one this store is bound to. A store that is bound
    /// to no server never returns. Cancel safe.
    async fn server_changed(&self) {
        std::future::pending().await
    }
    /// The statements by name, for `EXPLAIN`: as they are sent, with the tokens of lists and parameters
    /// unfilled.
    fn statements(&self) -> Vec<(&'static str, Arc<str>)> {
        Vec::new()
    }
    /// Fails unless the connections that a worker needs besides its first could be opened now.
    async fn check_connections(&self) -> Result<(), StoreError> {
        Ok(())
    }
    /// Fails unless one more connection could be opened now.
    async fn check_login(&self) -> Result<(), StoreError> {
        Ok(())
    }
    /// Gives an open connection of a bound store to the store that it was made from.
    async fn return_connection(&self) {}
    /// While the login is refused, waits for an idle connection and keeps calls off it until the guard is dropped.
    async fn reserve_connection(&self) -> Option<Box<dyn Send>> {
        None
    }
    /// For how long the database has refused the login of new connections, and its last error.
    fn refused_login(&self) -> Option<(Duration, String)> {
        None
    }
    /// Closes connections that were not used for this long. They are opened again when needed.
    async fn close_idle(&self, _: Duration) {}
    /// The notifier that tells other processes of commits, over the connection that settles. `None` if the database
    /// has no notifications.
    fn notifier(&self) -> Option<Arc<dyn Notifier>> {
        None
    }
}
