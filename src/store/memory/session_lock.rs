//! Session locks.

use async_trait::async_trait;

use super::store::MemoryStore;
use crate::{
    model::instance::{DeclaredLock, InstanceId},
    store::{SessionLock, SessionLockStore, StoreError, session_lock::not_held},
};

struct MemorySessionLock {
    store: MemoryStore,
    key: i64,
}

#[async_trait]
impl SessionLockStore for MemoryStore {
    async fn lock_session(&self, key: i64) -> Result<Box<dyn SessionLock>, StoreError> {
        // Created first, so that a lost reply releases the lock.
        let lock = MemorySessionLock { store: self.clone(), key };
        self.call("lock session", |_, _| self.client.shared.session_locks().insert(key)).await?;
        Ok(Box::new(lock))
    }

    async fn declare_lock(&self, me: InstanceId, key: i64) -> Result<bool, StoreError> {
        self.call("declare lock", |outbox, _| {
            let row = outbox.instances.get_mut(&me);
            let Some(row) = row.filter(|row| row.state.is_live() && row.session_lock <= key) else {
                return false;
            };
            row.session_lock = key;
            row.beat += 1;
            true
        })
        .await
    }
}

#[async_trait]
impl SessionLock for MemorySessionLock {
    async fn check(&mut self) -> Result<Vec<DeclaredLock>, StoreError> {
        let checking = self.store.call("check locks", |outbox, _| {
            let held = self.store.client.shared.session_locks();
            let live = outbox.instances.iter().filter(|(_, row)| row.state.is_live());
            let locks = live.map(|(id, row)| DeclaredLock {
                instance: *id,
                beat: row.beat,
                key: row.session_lock,
                held: held.contains(&row.session_lock),
            });
            held.contains(&self.key).then(|| locks.collect())
        });
        checking.await?.ok_or_else(|| not_held("check locks"))
    }
}

impl Drop for MemorySessionLock {
    fn drop(&mut self) {
        self.store.client.shared.session_locks().remove(&self.key);
    }
}
