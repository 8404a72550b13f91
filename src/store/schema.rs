//! The calls of the schema: create, upgrade and check the tables.

use std::ops::RangeInclusive;

use async_trait::async_trait;
use futures::future::BoxFuture;

use super::{
    SchemaError, StoreError, Warning,
    location::{Elsewhere, Location},
};

/// The versions of the schema that this build works with. The migrations of this build make the version
/// before the last one. A migration only adds, and the build before works without the additions, so each
/// build works with the version after its own. Only periodic events and shared rates need version 11, and
/// a key's history is merely less complete without version 12.
pub(crate) const SCHEMA_VERSIONS: RangeInclusive<i64> = 10..=13;

/// The schema version that this build makes: the number of its last migration.
pub(crate) const SCHEMA_VERSION: i64 = 12;

/// A script that is run without Keylane.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub enum Script {
    Up { from: i64, to: i64, for_shell: bool },
    Down,
}

/// The calls of the schema.
#[async_trait]
#[doc(hidden)]
pub trait SchemaStore: Send + Sync + 'static {
    /// Upgrades the schema to the version of this build. Several processes may migrate at once.
    async fn migrate(&self) -> Result<(), SchemaError>;
    /// The indexes that migrations have left out, or that are invalid. Workers are correct without them.
    async fn index_warnings(&self) -> Result<Vec<Warning>, StoreError> {
        Ok(Vec::new())
    }
    /// Builds those of them that can be built without blocking writers. That waits for all older transactions.
    async fn build_indexes(&self) -> Result<(), StoreError> {
        Ok(())
    }
    /// Fails if the schema does not fit this build.
    async fn check(&self) -> Result<(), SchemaError>;
    /// A text that identifies these tables among all databases. Works behind any pooler.
    async fn identity(&self) -> Result<String, StoreError>;
    /// Where the workers' connections find the tables.
    async fn location(&self) -> Result<Location, StoreError> {
        Ok(Location::default())
    }
    /// Where a connection of the pool finds them, unless it is the same place.
    async fn locate_pool(&self, _workers: &Location) -> Result<Option<Elsewhere>, StoreError> {
        Ok(None)
    }
    /// The statements that give these rights to the database user `to`.
    fn grants(&self, rights: Rights, to: &str) -> String;
    /// The statements that `migrate` would run on tables of version `from`, for a DBA. Version 0 means no
    /// tables.
    fn script(&self, from: i64) -> String;
}

/// The rights of a database user on an outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rights {
    /// Schedules.
    Producer,
    /// Delivers and schedules.
    Worker,
    /// Reads lists, and repairs, purges and retires as [`Outbox`](crate::Outbox) offers it.
    Admin,
}

/// Tables of another crate that an outbox migrates and purges with its own.
#[doc(hidden)]
pub trait Companion: Send + Sync + 'static {
    fn migrate(&self) -> BoxFuture<'_, Result<(), StoreError>>;
    /// Purges the rows of the handlers with these ids.
    fn purge(&self, handlers: Vec<String>) -> BoxFuture<'_, Result<(), StoreError>>;
}
