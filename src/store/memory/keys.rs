//! What is left to do for some keys.

use std::collections::HashSet;

use async_trait::async_trait;

use super::store::MemoryStore;
use crate::{
    model::{
        name::Name,
        record::{Status, StopReason},
    },
    store::{KeyState, KeyStates, KeyStore, StoreError},
};

#[async_trait]
impl KeyStore for MemoryStore {
    async fn key_states(&self, keys: &[Name]) -> Result<KeyStates, StoreError> {
        let keys: HashSet<&str> = keys.iter().map(Name::as_str).collect();
        self.call("key state", |outbox, now| {
            let mut states = KeyStates::default();
            for (id, row) in outbox.records.all() {
                states.last_id = states.last_id.max(id);
                if !keys.contains(&*row.new.key) {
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
                let blocked_by = (stop == Some(StopReason::Blocked)).then_some(id);
                states.add(
                    &row.new.key,
                    KeyState { first: is_active.then_some(id), is_stopped: stop.is_some(), blocked_by },
                );
            }
            states
        })
        .await
    }
}
