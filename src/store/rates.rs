//! The table of shared rates and accounts, and the records that wait for an account.

use async_trait::async_trait;

use super::{FenceRow, StoreError};
use crate::{model::record::RecordId, rules::rate::Rate};

/// A request for turns of a shared rate or an account.
#[derive(Clone, Debug)]
pub struct WantedTurns {
    /// The name of the rate's row.
    pub name: String,
    /// The rate.
    pub limit: Rate,
    /// With 0, it only reads when the reservations end.
    pub turns: u32,
}

/// The calls of shared rates and accounts.
#[async_trait]
#[doc(hidden)]
pub trait RateStore: Send + Sync + 'static {
    /// Those of these rates whose rows another transaction has locked.
    async fn locked_rates(&self, names: &[String]) -> Result<Vec<String>, StoreError>;
    /// Deletes the rates that have been idle for a week, among a page of those after this name. Returns the name after which the
    /// next page begins, if there may be one.
    async fn purge_rates(&self, after: &str) -> Result<Option<String>, StoreError>;
    /// Makes throttled records due, without waiting for locked ones. Returns their number. Only their owner can, while its fence
    /// is open.
    async fn wake(&self, fence: FenceRow, ids: &[RecordId]) -> Result<usize, StoreError>;
    /// Reserves these turns, each after all earlier reservations of its rate. Returns for each the microseconds until they end,
    /// which may be negative.
    async fn reserve_rates(&self, wanted: &[WantedTurns]) -> Result<Vec<i64>, StoreError>;

    /// The same for one rate.
    async fn reserve_rate(&self, name: &str, limit: Rate, turns: u32) -> Result<i64, StoreError> {
        let ends = self.reserve_rates(&[WantedTurns { name: name.to_owned(), limit, turns }]).await?;
        Ok(ends.into_iter().sum())
    }
}
