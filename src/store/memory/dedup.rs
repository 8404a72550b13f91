//! Stored dedup keys.

use tokio::time::Instant;

#[derive(Clone, Debug)]
pub(super) struct DedupRow {
    pub(super) created: Instant,
    pub(super) owner: Option<String>,
    /// How many more records must be cancelled to free it.
    pub(super) shared_by: usize,
}

impl DedupRow {
    /// Counts the cancellation of a record of this time, and returns whether the row stays. One that is newer than the record
    /// belongs to another event.
    pub(super) fn survives_cancel(&mut self, record_created: Instant) -> bool {
        self.shared_by = self.shared_by.saturating_sub(usize::from(self.created <= record_created));
        self.shared_by > 0
    }
}
