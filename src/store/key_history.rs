//! The records of one key, in whichever table they are.

use std::{ops::RangeInclusive, time::Duration};

use async_trait::async_trait;
use uuid::Uuid;

use super::StoreError;
use crate::{
    model::{
        name::Name,
        record::{RecordId, Undelivered},
    },
    telemetry::backlog::Stage,
};

/// What has become of a record so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RecordOutcome {
    /// It is still waiting, or has failed.
    Undelivered(Stage),
    /// Its handler has succeeded.
    Delivered,
    /// Its handler has completed it without sending it, as a route's filter does.
    Skipped,
    /// It has failed, and a fallback has completed it. So has a dead letter that was later retried or discarded.
    Fallback,
    /// It is in the dead letter table.
    DeadLetter,
}

impl RecordOutcome {
    /// The name in JSON. An undelivered record has that of its [`Stage`].
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Undelivered(stage) => stage.as_str(),
            Self::Delivered => "delivered",
            Self::Skipped => "skipped",
            Self::Fallback => "fallback",
            Self::DeadLetter => "dead_letter",
        }
    }

    /// Whether it was delivered, skipped or completed by a fallback.
    pub fn is_completed(self) -> bool {
        matches!(self, Self::Delivered | Self::Skipped | Self::Fallback)
    }

    /// `stage` is `None` for a completed record.
    pub(super) fn of(stage: Option<Stage>, mark: Option<Undelivered>) -> Self {
        match (stage, mark) {
            (Some(stage), _) => Self::Undelivered(stage),
            (None, None) => Self::Delivered,
            (None, Some(Undelivered::Skipped)) => Self::Skipped,
            (None, Some(Undelivered::Fallback)) => Self::Fallback,
        }
    }
}

/// One handler's record of an event, without its payload and headers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryRecord {
    /// The record id.
    pub id: RecordId,
    /// The identity of its event.
    pub event_id: Uuid,
    /// Its record type.
    pub record_type: String,
    /// Its handler.
    pub handler: Name,
    /// What has become of it.
    pub outcome: RecordOutcome,
    /// The time since it was scheduled.
    pub age: Duration,
    /// The time since it was completed or became a dead letter.
    pub finished: Option<Duration>,
    /// The time until it is due, if that is in the future.
    pub due_in: Option<Duration>,
    /// The failed attempts that have counted. Retrying a failed record resets them.
    pub attempts: u32,
    /// The last error, cut to 1,000 bytes, even if a later attempt has succeeded. The archive has it since schema 12.
    pub last_error: Option<String>,
}

/// Which records of a key are sought.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct KeySearch<'a> {
    pub key: &'a str,
    pub event: Option<Uuid>,
    /// Higher ids are left out.
    pub up_to: RecordId,
    /// Kept and archived records are sought only among these ids.
    pub completed: RangeInclusive<RecordId>,
    /// Of each table, the newest first.
    pub limit: usize,
}

#[async_trait]
#[doc(hidden)]
pub trait KeyHistoryStore: Send + Sync + 'static {
    /// The records, then the archived ones, then the dead letters. A record that moves on meanwhile is listed twice.
    async fn key_records(&self, search: &KeySearch<'_>) -> Result<Vec<HistoryRecord>, StoreError>;
    /// Whether completed records are found by their key without reading those of other keys.
    async fn has_key_indexes(&self) -> Result<bool, StoreError>;
}
