//! The store of the workers, over the tables of a pool.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use tokio::time::Instant;

use super::{client::Client, outbox::Outbox};
use crate::{
    rules::fetch::horizon::Server,
    store::{
        Completed, ErrorClass, HomeServer, OTHER_SERVER, Store, StoreError, StoreSettings, Tables,
        lock_timeout,
    },
};

/// A store over the tables of a pool.
#[derive(Clone, Debug)]
pub(super) struct MemoryStore {
    pub(super) client: Client,
    pub(super) tables: Tables,
    pub(super) completed: Completed,
    pub(super) lock_timeout: Duration,
    /// The server that the store is bound to, if any. Never changes.
    home: Option<HomeServer>,
}

impl MemoryStore {
    pub(super) fn new(client: Client, settings: StoreSettings) -> Self {
        let lock_timeout = lock_timeout(settings.call_timeout);
        Self { client, tables: settings.tables, completed: settings.completed, lock_timeout, home: None }
    }

    /// One call: its work in one critical section, with the faults that a test asked for.
    pub(super) async fn call<T>(
        &self,
        name: &'static str,
        work: impl FnOnce(&mut Outbox, Instant) -> T + Send,
    ) -> Result<T, StoreError> {
        let done = self.client.call(name, |data, now| {
            let outbox = data.outbox(&self.tables);
            let is_home = self.home.as_ref().is_none_or(|home| home.is(outbox.server()));
            is_home.then(|| work(outbox, now))
        });
        done.await?.ok_or_else(|| StoreError::new(name, ErrorClass::Reconnect, OTHER_SERVER))
    }
}

#[async_trait]
impl Store for MemoryStore {
    fn own_thread(&self) -> bool {
        // Paused time belongs to one runtime, so the heartbeat has no second one.
        false
    }

    fn for_heartbeat(&self) -> Arc<dyn Store> {
        Arc::new(self.clone())
    }

    fn bound_to(&self, server: Server) -> Arc<dyn Store> {
        Arc::new(Self { home: Some(HomeServer::new(server)), ..self.clone() })
    }

    async fn check_connections(&self) -> Result<(), StoreError> {
        self.call("connect", |_, _| ()).await
    }

    async fn server_changed(&self) {
        match &self.home {
            Some(home) => home.changed().await,
            None => std::future::pending().await,
        }
    }
}
