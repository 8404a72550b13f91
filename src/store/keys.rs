//! What is left to do for some keys.

use std::collections::HashMap;

use async_trait::async_trait;

use super::StoreError;
use crate::model::{name::Name, record::RecordId};

/// What is left to do for one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct KeyState {
    /// The first record that is pending, due, claimed or awaiting a retry.
    pub first: Option<RecordId>,
    /// Whether a lane of the key is stopped, as that of every held record is.
    pub is_stopped: bool,
    /// A failed record that blocks the key.
    pub blocked_by: Option<RecordId>,
}

/// The states of keys in one snapshot. Records move between statuses, so separate reads could miss one.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct KeyStates {
    /// The highest id of any record.
    pub last_id: RecordId,
    /// Keys with nothing to do may be missing.
    pub keys: HashMap<Name, KeyState>,
}

impl KeyStates {
    pub(super) fn add(&mut self, key: &str, found: KeyState) {
        let state = self.keys.entry(key.into()).or_default();
        state.first = state.first.into_iter().chain(found.first).min();
        state.is_stopped |= found.is_stopped;
        state.blocked_by = state.blocked_by.into_iter().chain(found.blocked_by).min();
    }
}

/// This call passes over the keys' partitions in the index of pending records.
#[async_trait]
#[doc(hidden)]
pub trait KeyStore: Send + Sync + 'static {
    async fn key_states(&self, keys: &[Name]) -> Result<KeyStates, StoreError>;
}
