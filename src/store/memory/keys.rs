//! What is left to do for one key.

use async_trait::async_trait;

use super::store::MemoryStore;
use crate::{
    model::record::{Status, StopReason},
    store::{KeySearch, KeyState, KeyStore, StoreError},
};

#[async_trait]
impl KeyStore for MemoryStore {
    async fn key_state(&self, search: KeySearch<'_>) -> Result<KeyState, StoreError> {
        self.call("key state", |outbox, now| {
            let mut state = KeyState::default();
            for (id, row) in outbox.records.all() {
                state.last_id = state.last_id.max(id);
                if row.new.key != search.key {
                    continue;
                }
                let is_active = match row.status {
                    Status::Pending | Status::Held => true,
                    Status::Delayed => {
                        let is_due = row.next_attempt.is_some_and(|at| at <= now);
                        is_due || row.last_error.is_some() || row.lock_owner.is_some()
                    }
                    Status::Completed | Status::Failed => false,
                };
                let stop = outbox.lanes.get(&id).map(|stop| stop.reason);
                state.has_work |= stop.is_some() || is_active && id <= search.up_to;
                state.blocked_by = state.blocked_by.or((stop == Some(StopReason::Blocked)).then_some(id));
            }
            state
        })
        .await
    }
}
