//! Finds the rows for which a write has timed out, so that only their keys wait.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use crate::{
    model::record::RecordId,
    state::{context::InstanceContext, row_locks::RowLocks},
    store::{Store, StoreError, WriteSet},
    support::unwind::caught,
};

/// The time between two probes of a locked row.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct LockProbe {
    store: Arc<dyn Store>,
    context: InstanceContext,
    /// Keylane's own transactions end within this time, so a shorter lock is not reported.
    call_timeout: Duration,
}

/// What a write that has timed out was waiting for.
pub(super) enum Blocker {
    /// The rows that these ids name. Empty if no lock was found.
    Rows(BTreeSet<RecordId>),
    /// Presumably a lock on the table of lanes or on a gap in it, which no probe finds. Only the set's stops need that table.
    Lanes,
}

impl LockProbe {
    pub(super) fn new(store: &Arc<dyn Store>, context: &InstanceContext, call_timeout: Duration) -> Self {
        Self { store: Arc::clone(store), context: context.clone(), call_timeout }
    }

    /// The ids of the set that name a locked row. Empty if the probe fails: the write that follows reports the cause.
    pub(super) async fn find(&self, set: &WriteSet) -> BTreeSet<RecordId> {
        self.probe(set).await.unwrap_or_default()
    }

    /// Blames the lanes if the set has stops, no row is locked, and records can be completed.
    pub(super) async fn blocker_of(&self, set: &WriteSet) -> Blocker {
        let may_be_lanes = match self.probe(set).await {
            Ok(locked) if !locked.is_empty() => return Blocker::Rows(locked),
            Ok(_) => true,
            // A lock on the lanes may block the probe too. After any other failure, the database is the cause.
            Err(error) => error.lock_timed_out,
        };
        if may_be_lanes && !set.stops.is_empty() && self.store.probe_records().await.is_ok() {
            return Blocker::Lanes;
        }
        Blocker::Rows(BTreeSet::new())
    }

    /// A settle has waited for a lock on the lanes.
    pub(super) fn met_locked_lanes(&self) {
        self.note(|locks, now| locks.lanes_timed_out(self.call_timeout, now));
    }

    /// A transactional completion has timed out, although no row is locked.
    pub(super) fn completion_timed_out(&self) {
        self.note(RowLocks::completion_timed_out);
    }

    async fn probe(&self, set: &WriteSet) -> Result<BTreeSet<RecordId>, StoreError> {
        if set.records.is_empty() && set.stops.is_empty() {
            return Ok(BTreeSet::new());
        }
        let locked = self.store.find_locks(set).await?;
        self.note(|locks, now| locks.probed(set, &locked, self.call_timeout, now));
        Ok(locked)
    }

    /// Changes the known locks, and logs the first that lasts.
    fn note(&self, change: impl FnOnce(&RowLocks, Duration)) {
        let (locks, now) = (self.context.row_locks(), self.context.clock().now());
        let is_logged = locks.trouble(now).is_some();
        change(locks, now);
        if !is_logged && let Some(trouble) = locks.trouble(now) {
            // The subscriber is the user's code.
            let _ = caught(|| {
                tracing::warn!(target: "keylane", error = trouble.last_error, "keys wait for locked rows; end that transaction");
            });
        }
    }

    /// Whether a recent probe has found a lock. Whoever has locked one row may have locked more.
    pub(super) fn expects_locks(&self) -> bool {
        self.context.row_locks().is_any(self.context.clock().now())
    }

    pub(super) fn lanes_block_completions(&self) -> bool {
        self.context.row_locks().lanes_block_completions(self.context.clock().now())
    }

    /// Whether this failure only shows a lock for which the write has not yet `waited` long enough to report it.
    pub(super) fn is_brief(&self, error: &StoreError, waited: Duration) -> bool {
        error.lock_timed_out && waited < self.call_timeout
    }
}
