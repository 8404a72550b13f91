//! What is left to do for one key.

use std::time::Duration;

use async_trait::async_trait;

use super::StoreError;
use crate::model::record::RecordId;

/// Which records of a key to look for.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct KeySearch<'a> {
    pub key: &'a str,
    /// The highest id that counts.
    pub up_to: RecordId,
    /// The most pending records of the partition to read, and the most delayed ones where no index has their keys.
    pub limit: usize,
    /// How far ahead a retry or the end of a claim is expected to lie.
    pub horizon: Duration,
}

/// The state of a key in one snapshot. Records move between statuses, so separate reads could miss one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct KeyState {
    /// The highest id of any record.
    pub last_id: RecordId,
    /// Whether a record is pending, due, claimed or awaiting a retry, or a lane of the key is stopped.
    pub has_work: bool,
    /// Whether the search reached its limit, so that it may have missed work.
    pub is_partial: bool,
    /// A failed record that blocks the key.
    pub blocked_by: Option<RecordId>,
}

/// The cost of this call does not grow with the backlog.
#[async_trait]
#[doc(hidden)]
pub trait KeyStore: Send + Sync + 'static {
    async fn key_state(&self, search: KeySearch<'_>) -> Result<KeyState, StoreError>;
}
