//! Finds the rows for which a write has timed out, so that only their keys wait.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use crate::{
    model::record::RecordId,
    state::ownership::Ownership,
    store::{Store, StoreError, WriteSet},
    support::unwind::caught,
};

/// The time between two probes of a locked row.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct LockProbe {
    store: Arc<dyn Store>,
    ownership: Ownership,
    /// Keylane's own transactions end within this time, so a shorter lock is not reported.
    call_timeout: Duration,
}

impl LockProbe {
    pub(super) fn new(store: &Arc<dyn Store>, ownership: &Ownership, call_timeout: Duration) -> Self {
        Self { store: Arc::clone(store), ownership: ownership.clone(), call_timeout }
    }

    /// The ids of the set that name a locked row. Empty if the probe fails: the write that follows reports the cause.
    pub(super) async fn find(&self, set: &WriteSet) -> BTreeSet<RecordId> {
        if set.records.is_empty() && set.stops.is_empty() {
            return BTreeSet::new();
        }
        let Ok(locked) = self.store.find_locks(set).await else { return BTreeSet::new() };
        let (locks, now) = (self.ownership.vitals().row_locks(), self.ownership.clock().now());
        let is_logged = locks.trouble(now).is_some();
        locks.probed(set, &locked, self.call_timeout, now);
        if !is_logged && let Some(trouble) = locks.trouble(now) {
            // The subscriber is the user's code.
            let _ = caught(|| {
                tracing::warn!(target: "keylane", error = trouble.last_error, "keys wait for locked rows; end that transaction");
            });
        }
        locked
    }

    /// Whether a recent probe has found a lock. Whoever has locked one row may have locked more.
    pub(super) fn expects_locks(&self) -> bool {
        self.ownership.vitals().row_locks().is_any(self.ownership.clock().now())
    }

    /// Whether this failure only shows a lock for which the write has not yet `waited` long enough to report it.
    pub(super) fn is_brief(&self, error: &StoreError, waited: Duration) -> bool {
        error.lock_timed_out && waited < self.call_timeout
    }
}
