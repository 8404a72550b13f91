//! Redis, as the guards use it: scripts, each with a time limit.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use redis::{
    Client, ConnectionAddr, FromRedisValue, IntoConnectionInfo, RedisResult, ScriptInvocation,
    aio::{ConnectionManager, ConnectionManagerConfig},
};
use tokio::time::{Instant, error::Elapsed, timeout};

use crate::error::{SettingError, StoreError};

/// How long an answer may take.
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a connection may take to be made, unless calls have a longer timeout.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// A Redis server, or a server with its protocol, for the guards of one process. Clones are cheap and share one
/// connection. The first call opens the connection, and it is opened again when it is lost, when its server does
/// not respond, or when that has become a replica.
#[derive(Clone)]
pub struct Redis {
    connection: Arc<Connection>,
    timeout: Duration,
}

enum Connection {
    /// The service's own, which cannot be replaced.
    Given(ConnectionManager),
    Managed {
        client: Box<Client>,
        current: Mutex<Option<Arc<Opened>>>,
    },
}

struct Opened {
    manager: ConnectionManager,
    at: Instant,
}

impl fmt::Debug for Redis {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Redis").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

impl Redis {
    /// A server by its address, `redis://host:port/` or, for TLS, `rediss://host:port/`. No connection is opened.
    /// A call waits for 500 ms at most.
    ///
    /// # Errors
    /// [`SettingError::Address`], which has nothing of the address, because it may have a password.
    /// [`SettingError::Unencrypted`] for a `redis://` URL with a parameter such as `ssl=true`.
    pub async fn open(url: &str) -> Result<Self, SettingError> {
        let info = url.into_connection_info().map_err(|_| SettingError::Address)?;
        if matches!(info.addr(), ConnectionAddr::TcpTls { .. }) {
            // The client panics if rustls has two providers and no default. An installed default stays.
            #[allow(deprecated, reason = "rustls prefers aws-lc, which needs more build tools than ring")]
            let _ = rustls::crypto::ring::default_provider().install_default();
        } else if asks_for_tls(url) {
            return Err(SettingError::Unencrypted);
        }
        let client = Box::new(Client::open(info).map_err(|_| SettingError::Address)?);
        let connection = Arc::new(Connection::Managed { client, current: Mutex::default() });
        Ok(Self { connection, timeout: CALL_TIMEOUT })
    }

    /// A connection of the service, with settings of its own. Its timeouts apply as well, and it is not replaced
    /// when its server becomes a replica.
    pub fn with(connection: ConnectionManager) -> Self {
        Self { connection: Arc::new(Connection::Given(connection)), timeout: CALL_TIMEOUT }
    }

    /// How long a guard waits for an answer; 500 ms by default.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Runs a script.
    ///
    /// # Errors
    /// [`StoreError`]: it failed, or has not answered in time.
    pub(crate) async fn run<T: FromRedisValue>(
        &self,
        call: &'static str,
        script: &ScriptInvocation<'_>,
    ) -> Result<T, StoreError> {
        match self.invoke(script).await {
            Ok(answer) => answer.map_err(|error| StoreError::Store { call, source: error.into() }),
            Err(_) => Err(StoreError::NoAnswer { call, limit: self.timeout }),
        }
    }

    async fn invoke<T: FromRedisValue>(
        &self,
        script: &ScriptInvocation<'_>,
    ) -> Result<RedisResult<T>, Elapsed> {
        let (client, current) = match &*self.connection {
            Connection::Given(connection) => {
                return timeout(self.timeout, resending(script, connection.clone())).await;
            }
            Connection::Managed { client, current } => (client, current),
        };
        let lock = || current.lock().unwrap_or_else(PoisonError::into_inner);
        let used = match &mut *lock() {
            Some(connection) => Arc::clone(connection),
            empty => match self.connect(client) {
                Ok(manager) => Arc::clone(empty.insert(Arc::new(Opened { manager, at: Instant::now() }))),
                Err(error) => return Ok(Err(error)),
            },
        };
        let result = timeout(self.timeout, resending(script, used.manager.clone())).await;
        // The client reconnects only after I/O errors: it would keep a demoted or silent primary, or a failed handshake.
        let is_stale = match &result {
            Ok(Ok(_)) => false,
            Ok(Err(error)) => !error.is_io_error() && error.code() != Some("OOM"),
            // A new connection may still be in its handshake, which can take longer than a call.
            Err(_) => used.at.elapsed() >= CONNECTION_TIMEOUT,
        };
        if is_stale {
            lock().take_if(|connection| Arc::ptr_eq(connection, &used));
        }
        result
    }

    fn connect(&self, client: &Client) -> RedisResult<ConnectionManager> {
        // A call that finds no connection fails at once. `invoke` limits the time of each call.
        let config = ConnectionManagerConfig::new()
            .set_number_of_retries(0)
            .set_connection_timeout(Some(CONNECTION_TIMEOUT.max(self.timeout)))
            .set_response_timeout(None);
        ConnectionManager::new_lazy_with_config(client.clone(), config)
    }
}

/// The client notices a closed connection only when a call fails, and reconnects for the next one. If the script did
/// run, its repetition changes no idempotency key, and costs a rate limit one token.
async fn resending<T: FromRedisValue>(
    script: &ScriptInvocation<'_>,
    mut connection: ConnectionManager,
) -> RedisResult<T> {
    match script.invoke_async(&mut connection).await {
        Err(error) if error.is_connection_dropped() => {}
        result => return result,
    }
    script.invoke_async(&mut connection).await
}

/// Whether the URL has another client's parameter for TLS, with a value that does not permit plain text.
fn asks_for_tls(url: &str) -> bool {
    let query = url.split_once('?').unwrap_or_default().1.to_ascii_lowercase();
    query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, ""))).any(|(name, value)| {
        ["ssl", "tls", "encrypt", "cert", "secure"].iter().any(|word| name.contains(word))
            && !["false", "0", "no", "off", "none", "disable", "disabled"].contains(&value)
    })
}
