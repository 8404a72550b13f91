//! Rows that a simulation has locked, or whose outcomes it refuses.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::{
    client::{Client, RowFault, wait},
    outbox::Outbox,
    rows::Row,
    store::MemoryStore,
};
use crate::{
    model::record::RecordId,
    store::{ErrorClass, StoreError, WriteSet},
};

impl Outbox {
    /// The ids of the set that name a row with this fault.
    pub(super) fn with_fault(&self, fault: RowFault, set: &WriteSet, client: &Client) -> BTreeSet<RecordId> {
        let has_fault = |id: RecordId| client.row_fault(id) == Some(fault) && self.records.get(id).is_some();
        let holds_one = |id: &&RecordId| {
            let mut lanes = self.lanes.get(id).into_iter().flat_map(|stop| &stop.lanes);
            lanes.any(|lane| self.records.held_after(lane, 0).into_iter().any(has_fault))
        };
        // In the order of ids, because a simulation records each fault that is met.
        let records = BTreeSet::from_iter(&set.records).into_iter().filter(|id| has_fault(**id));
        records.chain(set.releases.iter().filter(holds_one)).copied().collect()
    }

    /// Whether the set changes a lane that cannot be written.
    pub(super) fn has_locked_lane(&self, set: &WriteSet, client: &Client) -> bool {
        let mut is_locked = false;
        // Each is asked, because a simulation records each fault that is met.
        for id in BTreeSet::from_iter(&set.stops) {
            let stopped = self.lanes.get(id).map(|stop| stop.lane.clone());
            if let Some(lane) = stopped.or_else(|| self.records.get(*id).map(Row::lane)) {
                is_locked |= client.is_lane_locked(&lane);
            }
        }
        is_locked
    }
}

impl MemoryStore {
    /// A call that changes these rows. It fails if one of them has one of the `faults`.
    pub(super) async fn write<T>(
        &self,
        name: &'static str,
        set: WriteSet,
        faults: &[RowFault],
        work: impl FnOnce(&mut Outbox, Instant) -> T + Send,
    ) -> Result<T, StoreError> {
        let written = self.call(name, |outbox, now| {
            let has_locked_lane = outbox.has_locked_lane(&set, &self.client);
            match faults.iter().find(|fault| !outbox.with_fault(**fault, &set, &self.client).is_empty()) {
                Some(fault) => Err(*fault),
                None if has_locked_lane => Err(RowFault::Locked),
                None => Ok(work(outbox, now)),
            }
        });
        let fault = match written.await? {
            Ok(result) => return Ok(result),
            Err(fault) => fault,
        };
        if fault == RowFault::Refused {
            return Err(StoreError::new(name, ErrorClass::Refused, "a row is protected, as the test asked"));
        }
        wait(self.lock_timeout).await;
        Err(lock_error(name))
    }
}

pub(super) fn lock_error(call: &'static str) -> StoreError {
    StoreError {
        lock_timed_out: true,
        ..StoreError::new(call, ErrorClass::Retry, "a row is locked, as the test asked")
    }
}
