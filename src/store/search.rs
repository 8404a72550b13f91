//! Searches that no index serves. Those that read only a bounded number of rows report whether that was all of them.

use std::time::Duration;

use async_trait::async_trait;
use uuid::Uuid;

use super::{Filter, StoppedLane, StoreError};
use crate::{
    model::record::{Lane, RecordId},
    telemetry::backlog::Stage,
};

/// How many of the newest rows of a table are searched for an event.
pub(crate) const SEARCHED_FOR_EVENT: usize = 200_000;
/// How many stopped lanes are ranked.
pub(crate) const RANKED: usize = 50_000;

/// A table that is searched for an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum EventTable {
    Records,
    Archive,
    DeadLetters,
}

/// A row of an event.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct EventRow {
    pub id: RecordId,
    pub lane: Lane,
    pub age: Duration,
}

/// What a record holds up.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Holdup {
    pub record: RecordId,
    pub held: u64,
    pub since: Duration,
}

/// The records of a stage.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Sought {
    pub stage: Stage,
    /// Whether only the retrying ones in slow retries count, or only the pending ones that are deferred.
    pub is_narrow: bool,
    /// Higher ids are left out.
    pub up_to: RecordId,
}

impl Sought {
    pub(crate) fn all(stage: Stage) -> Self {
        Self { stage, is_narrow: false, up_to: RecordId::MAX }
    }

    pub(crate) fn exhausted(up_to: RecordId) -> Self {
        Self { stage: Stage::Retrying, is_narrow: true, up_to }
    }

    pub(crate) fn deferred() -> Self {
        Self { stage: Stage::Pending, is_narrow: true, up_to: RecordId::MAX }
    }
}

/// The searches of an operator. A `bool` in a result is whether every row was searched.
#[async_trait]
#[doc(hidden)]
pub trait SearchStore: Send + Sync + 'static {
    /// Up to 100 rows of an event: among all dead letters, or among the newest rows and the oldest failed records.
    async fn find_event(&self, table: EventTable, event: Uuid) -> Result<(Vec<EventRow>, bool), StoreError>;
    async fn find_archived(&self, id: RecordId) -> Result<Option<EventRow>, StoreError>;
    /// The stops of those records that stop a lane.
    async fn holdups(&self, records: &[RecordId]) -> Result<Vec<Holdup>, StoreError>;
    /// The stopped lanes that need an operator and hold the most records, then the others likewise, in any order.
    async fn most_held(&self, filter: &Filter, limit: usize) -> Result<(Vec<StoppedLane>, bool), StoreError>;
    /// The ids above `after` of the records that are sought, in order.
    async fn in_stage(
        &self,
        sought: Sought,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<RecordId>, StoreError>;
}
