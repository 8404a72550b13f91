//! Rows that another transaction has locked, such as an operator's uncommitted `UPDATE`.

use std::time::Duration;

use crate::model::record::{Change, OnFailure, RecordId, Settlement};

/// How long a settle or a renewal waits for a lock. All other keys wait with it, but InnoDB counts in whole seconds.
pub(crate) fn lock_timeout(call_timeout: Duration) -> Duration {
    Duration::from_secs(1).min(call_timeout / 2)
}

/// The rows that some writes would change, named by record ids.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct WriteSet {
    /// The rows of these records.
    pub records: Vec<RecordId>,
    /// The rows of the lanes that these records have stopped.
    pub stops: Vec<RecordId>,
    /// The held records that return next if those lanes resume.
    pub releases: Vec<RecordId>,
}

impl WriteSet {
    pub(crate) fn of_records(ids: impl IntoIterator<Item = RecordId>) -> Self {
        Self { records: Vec::from_iter(ids), ..Self::default() }
    }

    pub(crate) fn of<'a>(settlements: impl IntoIterator<Item = &'a Settlement>) -> Self {
        let mut set = Self::default();
        for Settlement { id, change, .. } in settlements {
            if !change.is_of_lane() {
                set.records.push(*id);
            }
            match change {
                Change::Complete
                | Change::CompleteUndelivered { resume: false, .. }
                | Change::Delay { stop: false, .. } => {}
                Change::Recall => set.records.push(*id),
                Change::Hold { behind } => set.stops.push(*behind),
                Change::Delay { .. }
                | Change::Unroutable
                | Change::StopRelease { .. }
                | Change::Fail { lane: OnFailure::Block, .. } => set.stops.push(*id),
                Change::CompleteAndResume
                | Change::CompleteAndRelease
                | Change::CompleteUndelivered { resume: true, .. }
                | Change::Fail { lane: OnFailure::Continue, .. }
                | Change::Resume
                | Change::Split { .. }
                | Change::Release { .. } => {
                    set.stops.push(*id);
                    set.releases.push(*id);
                }
            }
        }
        set
    }

    /// The completions in a handler's transaction. The `stopping` records may have stopped their lanes.
    pub(crate) fn of_completions(ids: impl IntoIterator<Item = RecordId>, stopping: &[RecordId]) -> Self {
        Self { records: Vec::from_iter(ids), stops: stopping.to_vec(), releases: stopping.to_vec() }
    }
}
