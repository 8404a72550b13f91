//! The connection to one server, which is replaced when that is silent or refuses calls.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use redis::{
    Client, ConnectionAddr, RedisError, RedisResult,
    aio::{ConnectionManager, ConnectionManagerConfig},
};
use tokio::time::{Instant, error::Elapsed, timeout};

/// How long a connection may take to be made, unless calls have a longer timeout.
pub(super) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Node {
    client: Client,
    current: Mutex<Option<Arc<Opened>>>,
}

struct Opened {
    manager: ConnectionManager,
    at: Instant,
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        self.address() == other.address()
    }
}

impl Node {
    pub(super) fn new(client: Client) -> Self {
        Self { client, current: Mutex::default() }
    }

    pub(super) fn address(&self) -> &ConnectionAddr {
        self.client.get_connection_info().addr()
    }

    pub(super) async fn call<T, F: Future<Output = RedisResult<T>>>(
        &self,
        limit: Duration,
        send: impl Fn(ConnectionManager) -> F,
    ) -> Result<RedisResult<T>, Elapsed> {
        let lock = || self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let used = match &mut *lock() {
            Some(connection) => Arc::clone(connection),
            empty => match self.connect(limit) {
                Ok(manager) => Arc::clone(empty.insert(Arc::new(Opened { manager, at: Instant::now() }))),
                Err(error) => return Ok(Err(error)),
            },
        };
        let result = timeout(limit, resending(&used.manager, send)).await;
        let is_new = used.at.elapsed() < CONNECTION_TIMEOUT;
        // The client reconnects only after I/O errors: it would keep a demoted or silent primary, or a failed handshake.
        let is_stale = match &result {
            Ok(Ok(_)) => false,
            // Reconnecting finds the new primary of a cluster with one shard, but must not follow every request.
            Ok(Err(error)) if is_of_cluster(error) => !is_new,
            Ok(Err(error)) => !error.is_io_error() && error.code() != Some("OOM"),
            // A new connection may still be in its handshake, which can take longer than a call.
            Err(_) => !is_new,
        };
        if is_stale {
            lock().take_if(|connection| Arc::ptr_eq(connection, &used));
        }
        result
    }

    /// Makes the next call reconnect, if the connection is at least this old.
    pub(super) fn disconnect_after(&self, age: Duration) {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        current.take_if(|connection| connection.at.elapsed() >= age);
    }

    fn connect(&self, limit: Duration) -> RedisResult<ConnectionManager> {
        // A call that finds no connection fails at once. `call` limits the time of each.
        let config = ConnectionManagerConfig::new()
            .set_number_of_retries(0)
            .set_connection_timeout(Some(CONNECTION_TIMEOUT.max(limit)))
            .set_response_timeout(None);
        ConnectionManager::new_lazy_with_config(self.client.clone(), config)
    }
}

pub(super) fn is_of_cluster(error: &RedisError) -> bool {
    matches!(error.code(), Some("MOVED" | "ASK"))
}

/// The client notices a closed connection only when a call fails, and reconnects for the next one. If a script did
/// run, its repetition changes no idempotency key, and costs a rate limit one token.
pub(super) async fn resending<T, F: Future<Output = RedisResult<T>>>(
    connection: &ConnectionManager,
    send: impl Fn(ConnectionManager) -> F,
) -> RedisResult<T> {
    let first = match send(connection.clone()).await {
        Err(error) if error.is_connection_dropped() => error,
        result => return result,
    };
    match send(connection.clone()).await {
        // This error would hide that the script may have run.
        Err(error) if error.is_connection_refusal() => Err(first),
        result => result,
    }
}
