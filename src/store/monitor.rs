//! Bounded reads for operators and monitoring, pauses, and replays.

use std::{collections::BTreeSet, time::Duration};

use async_trait::async_trait;
use uuid::Uuid;

use super::{FailedRecord, Instance, Mode, NewInstance, StoreError};
use crate::{
    model::{
        name::Name,
        record::{Lane, RecordId, Status, Wait},
    },
    partition::Partition,
    telemetry::{
        backlog::{Census, Stage},
        report::Report,
        stalls::{Stall, StallCause},
    },
};

/// A failed record or dead letter without its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailureSummary {
    /// The record id.
    pub id: RecordId,
    /// Its lane.
    pub lane: Lane,
    /// Its record type.
    pub record_type: String,
    /// The number of failed attempts.
    pub attempts: u32,
    /// The last error, cut to 1,000 bytes.
    pub error: String,
    /// The time since the event was scheduled.
    pub age: Duration,
    /// The time until a retrying or scheduled record is due, if that is in the future.
    pub due_in: Option<Duration>,
}

impl From<FailedRecord> for FailureSummary {
    fn from(FailedRecord { id, lane, record_type, attempts, last_error, age, .. }: FailedRecord) -> Self {
        Self { id, lane, record_type, attempts, error: last_error.unwrap_or_default(), age, due_in: None }
    }
}

/// What decides when a record is delivered.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct RecordState {
    pub summary: FailureSummary,
    pub status: Status,
    /// `None` if it is completed.
    pub stage: Option<Stage>,
    /// `None` unless a worker has delayed it.
    pub wait: Option<Wait>,
    /// The time until its next attempt or the end of its claim, if that is in the future.
    pub due_in: Option<Duration>,
    /// The time since its first failure. Zero if it has had none.
    pub failing_for: Duration,
    pub claimed: bool,
    /// The record that stops its lane.
    pub stopped_by: Option<RecordId>,
}

/// A first failure that is further from its retry than this is no hiccup.
const LONG_DELAY: Duration = Duration::from_secs(600);

/// By its age alone, one failed attempt at the end of a long backlog or pause would look like a long outage. These rules ask for a
/// second sign.
impl RecordState {
    /// Whether it is deferred, and so is shown as pending.
    pub(crate) fn is_deferred(&self) -> bool {
        self.wait.is_some_and(Wait::is_deferral)
    }

    /// Whether it is held for lack of a handler that can take it, and not behind another record.
    pub(crate) fn is_set_aside(&self) -> bool {
        self.stage == Some(Stage::Held)
            && (self.status != Status::Held || self.stopped_by == Some(self.summary.id))
    }

    /// The wait in the lane that this record stops. `oldest_held` is the age of the oldest held record.
    pub(super) fn stall_of_lane(
        &self,
        stopped_for: Duration,
        oldest_held: Option<Duration>,
    ) -> Option<Stall> {
        if self.status == Status::Failed {
            return Some(self.stall(StallCause::Blocked, oldest_held?.min(stopped_for)));
        }
        // A key that lets a record through now and then is never stopped for long, but its backlog ages.
        let backlog = oldest_held.unwrap_or_default().min(self.summary.age);
        (!self.is_deferred()).then(|| self.stall(StallCause::Retrying, stopped_for.max(backlog)))
    }

    /// Adds the wait of a delayed record that stops no lane, as in claimed mode. Its age must be that of its wait.
    pub(super) fn add_wait_to(&self, census: &mut Census) {
        let FailureSummary { lane, record_type, attempts, age, .. } = &self.summary;
        let persists = match self.wait {
            Some(Wait::NoHandler) => {
                let longest =
                    census.without_handler.entry((lane.handler.clone(), record_type.clone())).or_default();
                return *longest = (*longest).max(*age);
            }
            Some(Wait::Unreserved) => true,
            Some(wait) => {
                wait.is_failure()
                    && (*attempts > 1 || self.failing_for.max(self.due_in.unwrap_or_default()) > LONG_DELAY)
            }
            None => self.claimed && *attempts > 1,
        };
        if persists && self.stopped_by.is_none() {
            census.add_undelivered(Some(self.stall(StallCause::Retrying, *age)));
        }
    }

    fn stall(&self, cause: StallCause, lasted: Duration) -> Stall {
        Stall::new(self.summary.lane.handler.clone(), cause, lasted, Some(self.summary.error.clone()))
    }
}

/// An instance with its last report.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Reported {
    /// Its partitions are not counted.
    pub instance: Instance,
    /// JSON, and its age.
    pub report: Option<(String, Duration)>,
}

impl Reported {
    /// Whether the worker is alive by the stale timeout of its report.
    pub(crate) fn is_live(&self, report: &Report) -> bool {
        let is_silent = report.stale_after().is_some_and(|stale| self.instance.last_beat > stale);
        self.instance.state.is_live() && !report.stopped && !is_silent
    }
}

/// A table that can hold delivered records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum History {
    Kept,
    Archive,
}

/// A record as a replay sees it.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct HistoryRow {
    pub id: RecordId,
    pub lane: Lane,
    pub event_id: Uuid,
    /// The time since its completion, and that moment in microseconds, which is only compared with other rows.
    pub completed: Option<(Duration, i64)>,
    /// Whether a fallback has completed it, such as the dead letter table.
    pub by_fallback: bool,
}

/// The cost of these calls does not grow with the backlog.
#[async_trait]
#[doc(hidden)]
pub trait MonitorStore: Send + Sync + 'static {
    /// The mode of the tables, and the paused handlers.
    async fn switches(&self) -> Result<(Mode, BTreeSet<Name>), StoreError>;
    /// Pauses or resumes handlers, and counts a change of the cluster. Returns whether the set has changed.
    async fn set_paused(&self, handlers: &[Name], paused: bool) -> Result<bool, StoreError>;
    /// Counts the backlog, reading at most `cap` rows per index range.
    async fn census(&self, cap: u64) -> Result<Census, StoreError>;
    /// The first `limit` pending and the first `limit` delayed records of a partition.
    async fn front(
        &self,
        partition: Partition,
        limit: usize,
    ) -> Result<Vec<(RecordId, Lane, Status)>, StoreError>;
    /// The records of `ids` that exist, in id order.
    async fn record_states(&self, ids: &[RecordId]) -> Result<Vec<RecordState>, StoreError>;
    /// The dead letters of `ids` that exist, in id order.
    async fn dead_letter_summaries(&self, ids: &[RecordId]) -> Result<Vec<FailureSummary>, StoreError>;
    /// A record of any status.
    async fn any_record(&self, id: RecordId) -> Result<Option<FailedRecord>, StoreError>;
    /// Stores the report of a worker. In claimed mode the first one creates its row.
    async fn write_report(&self, me: &NewInstance, mode: Mode, report: String) -> Result<(), StoreError>;
    /// Up to 1,000 instances that are members or have reported `within` this time.
    async fn reports(&self, within: Duration) -> Result<Vec<Reported>, StoreError>;
    /// The highest id among records and archived records.
    async fn history_end(&self) -> Result<RecordId, StoreError>;
    /// A page of a table in id order.
    async fn history(
        &self,
        of: History,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<HistoryRow>, StoreError>;
    /// Schedules delivered records again in the order of the list. Returns their number.
    async fn replay(&self, of: History, ids: &[RecordId]) -> Result<u64, StoreError>;
}

/// Adds or removes handlers. Returns whether the set has changed.
pub(super) fn switch(set: &mut BTreeSet<Name>, handlers: &[Name], paused: bool) -> bool {
    let before = set.len();
    match paused {
        true => set.extend(handlers.iter().cloned()),
        false => set.retain(|handler| !handlers.contains(handler)),
    }
    set.len() != before
}
