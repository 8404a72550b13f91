//! Renews the leases of all claims except those whose rows are locked.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    delivery::lock_probe::LockProbe,
    model::{instance::InstanceId, record::RecordId},
    store::{Store, StoreError, WriteSet},
};

/// The records whose leases were not renewed.
pub(crate) struct Renewal {
    /// Those that the owner no longer holds.
    pub(crate) lost: BTreeSet<RecordId>,
    pub(crate) locked: BTreeSet<RecordId>,
}

pub(crate) async fn renew(
    store: &dyn Store,
    locks: &LockProbe,
    owner: InstanceId,
    lease: Duration,
    mut set: WriteSet,
) -> Result<Renewal, StoreError> {
    let mut locked = if locks.expects_locks() { locks.find(&set).await } else { BTreeSet::new() };
    loop {
        set.records.retain(|id| !locked.contains(id));
        let error = match store.renew_claims(owner, lease, &set.records).await {
            Ok(lost) => return Ok(Renewal { lost: BTreeSet::from_iter(lost), locked }),
            Err(error) => error,
        };
        // After any other failure the database may be unavailable, and a probe would use up the lease.
        let found = if error.lock_timed_out { locks.find(&set).await } else { BTreeSet::new() };
        if found.is_empty() {
            return Err(error);
        }
        locked.extend(found);
    }
}
