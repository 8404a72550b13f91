//! The reads with which delivery finds records behind a backlog that does not fit into memory.

use std::sync::Arc;

use async_trait::async_trait;

use super::{Handlers, StoreError};
use crate::{
    model::record::{Lane, Record, RecordId},
    partition::PartitionSet,
};

/// The most ids that one listing covers, which bounds its time however few of the rows it returns.
pub(crate) const LISTING_REACH: RecordId = 65_536;

/// A record without its content.
pub type Listed = (RecordId, Lane);

/// One page of the records that are pending or due.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Listing {
    /// In id order.
    pub rows: Vec<Listed>,
    /// The id after which the next page begins.
    pub listed_to: RecordId,
    /// The highest id in the table, or `listed_to` if there is none above it.
    pub highest: RecordId,
}

impl Listing {
    /// The page with these rows, of at most `limit`, from ids up to `to` in a table whose ids end at `highest`.
    pub(crate) fn new(rows: Vec<Listed>, limit: usize, to: RecordId, highest: RecordId) -> Self {
        let listed_to = rows.last().filter(|_| rows.len() >= limit).map_or(to, |(id, _)| *id);
        Self { rows, listed_to, highest }
    }

    /// Whether the table has no higher id.
    pub fn is_last(&self) -> bool {
        self.listed_to >= self.highest
    }
}

/// The reads of a lookahead, in the order in which it needs them.
#[async_trait]
#[doc(hidden)]
pub trait LookaheadStore: Send + Sync + 'static {
    /// Lists up to `limit` records above the id `after` that are pending or due.
    async fn list_ready(
        &self,
        partitions: PartitionSet,
        handlers: &Handlers,
        after: RecordId,
        limit: usize,
    ) -> Result<Listing, StoreError>;

    /// As [`list_ready`](Self::list_ready), of the first pending record that is not in `skip`.
    async fn first_pending(
        &self,
        partitions: PartitionSet,
        skip: &[RecordId],
        handlers: &Handlers,
        after: RecordId,
    ) -> Result<Listing, StoreError>;

    /// The records that the `picked` ones could overtake: for each of their keys and each handler, the first record that
    /// is pending or due for its first attempt, and is neither picked nor in `skip`. Records above the highest picked id
    /// are left out. Whatever reads records out of turn must ask this.
    async fn first_passed(&self, picked: &[Listed], skip: &[RecordId]) -> Result<Vec<Listed>, StoreError>;

    /// Those of these records that are pending, or due and not being cancelled, in id order. Fails if there are
    /// several and their payloads exceed `bytes`.
    async fn read_ready(&self, ids: &[RecordId], bytes: usize) -> Result<Vec<Arc<Record>>, StoreError>;

    /// The first record of these handlers that this one could overtake, or else this one. `None` unless both are ready.
    async fn first_of_key(
        &self,
        id: RecordId,
        handlers: &Handlers,
    ) -> Result<Option<Arc<Record>>, StoreError> {
        let Some(record) = self.read_ready(&[id], usize::MAX).await?.pop() else { return Ok(None) };
        let passed = self.first_passed(&[(id, record.lane())], &[]).await?;
        let Some((first, lane)) =
            passed.into_iter().filter(|(_, lane)| handlers.include(&lane.handler)).min()
        else {
            return Ok(Some(record));
        };
        // The id may have been reused for a lane that was not checked.
        Ok(self.read_ready(&[first], usize::MAX).await?.pop().filter(|first| first.lane() == lane))
    }
}
