//! The tables of periodic events and shared rates. A service that uses neither needs neither.

use std::{collections::BTreeMap, time::SystemTime};

use async_trait::async_trait;

use super::{SchemaError, StoreError};
use crate::{model::record::NewRecord, rules::periodic::Progress};

/// A table that only its feature needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionalTable {
    /// That of periodic events.
    Periodic,
    /// That of shared rates.
    Rate,
}

/// The stored periodic events.
#[derive(Clone, Debug)]
pub struct Schedules {
    /// The database's clock.
    pub now: SystemTime,
    /// By name.
    pub progress: BTreeMap<String, Progress>,
}

/// A change of a schedule's row.
#[derive(Clone, Copy, Debug)]
pub struct Advance<'a> {
    /// The name of the schedule.
    pub name: &'a str,
    /// The row as it was read, if there was one.
    pub from: Option<Progress>,
    /// What it becomes.
    pub to: Progress,
    /// The records of the tick's event, if there is one.
    pub records: &'a [NewRecord],
    /// Whether their key is locked, as for the strict order.
    pub is_strict: bool,
}

/// The calls of periodic events, and the check of both tables.
#[async_trait]
#[doc(hidden)]
pub trait TimingStore: Send + Sync + 'static {
    /// Fails, naming the remedy, unless the table exists and this user may read and write it.
    async fn check_table(&self, table: OptionalTable) -> Result<(), SchemaError>;
    /// Reads all schedules.
    async fn schedules(&self) -> Result<Schedules, StoreError>;
    /// The same, or `None` if the table is missing or this user may not read it.
    async fn readable_schedules(&self) -> Result<Option<Schedules>, StoreError>;
    /// Changes the row and inserts the records in one transaction. If another worker has changed the row since it was read,
    /// it waits for that transaction, writes nothing, and returns false.
    async fn advance_schedule(&self, advance: Advance<'_>) -> Result<bool, StoreError>;
    /// Deletes a schedule, unless it has changed since it was read.
    async fn forget_schedule(&self, name: &str, progress: Progress) -> Result<(), StoreError>;
}
