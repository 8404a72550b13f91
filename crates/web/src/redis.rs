//! Redis, as the guards use it: scripts, each with a time limit.

mod election;
mod node;
mod sentinel;
mod sentinel_url;

use std::{fmt, sync::Arc, time::Duration};

use redis::{
    Client, ConnectionAddr, FromRedisValue, IntoConnectionInfo, RedisResult, ScriptInvocation,
    aio::ConnectionManager,
};
use tokio::time::{Instant, timeout};

use self::{
    node::{Node, is_of_cluster, resending},
    sentinel::Sentinels,
    sentinel_url::SentinelUrl,
};
use crate::error::{CONNECT, SettingError, StoreError};

/// How long an answer may take.
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
const NO_CLUSTER: &str = "Redis Cluster is not supported with several shards: use a single primary, a redis+sentinel:// URL, or SqlStore for idempotency keys";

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
    Managed(Box<Node>),
    Sentinel(Arc<Sentinels>),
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
    /// To follow the primary that Redis Sentinel names, list up to 16 sentinels:
    ///
    /// ```text
    /// redis[s]+sentinel://[user:password@]host:port[,host:port…]/service[/db][?sentinel_username=…&sentinel_password=…]
    /// ```
    ///
    /// # Errors
    /// [`SettingError::Address`] or [`SettingError::Sentinel`], which have nothing of the address, because it may have a password.
    /// [`SettingError::Unencrypted`] for a `redis://` URL with a parameter such as `ssl=true`.
    pub async fn open(url: &str) -> Result<Self, SettingError> {
        let (is_encrypted, connection) = match url.split_once("://") {
            Some(("redis+sentinel", _)) if asks_for_tls(url) => return Err(SettingError::Unencrypted),
            Some((scheme @ ("redis+sentinel" | "rediss+sentinel"), rest)) => {
                let is_encrypted = scheme.starts_with("rediss");
                let url = SentinelUrl::parse(rest, is_encrypted)
                    .map_err(|problem| SettingError::Sentinel { problem })?;
                (is_encrypted, Connection::Sentinel(Arc::new(Sentinels::new(url))))
            }
            _ => {
                let info = url.into_connection_info().map_err(|_| SettingError::Address)?;
                let is_encrypted = matches!(info.addr(), ConnectionAddr::TcpTls { .. });
                let client = Client::open(info).map_err(|_| SettingError::Address)?;
                (is_encrypted, Connection::Managed(Box::new(Node::new(client))))
            }
        };
        if is_encrypted {
            // The client panics if rustls has two providers and no default. An installed default stays.
            #[allow(deprecated, reason = "rustls prefers aws-lc, which needs more build tools than ring")]
            let _ = rustls::crypto::ring::default_provider().install_default();
        } else if asks_for_tls(url) {
            return Err(SettingError::Unencrypted);
        }
        Ok(Self { connection: Arc::new(connection), timeout: CALL_TIMEOUT })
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
        self.call(call, |mut connection| async move { script.invoke_async(&mut connection).await }).await
    }

    /// Like [`run`](Self::run), for several commands under one time limit. `invoke` is repeated if its connection closes.
    pub(crate) async fn call<T, F: Future<Output = RedisResult<T>>>(
        &self,
        call: &'static str,
        invoke: impl Fn(ConnectionManager) -> F,
    ) -> Result<T, StoreError> {
        let (began, limit) = (Instant::now(), self.timeout);
        let result = match &*self.connection {
            Connection::Given(connection) => timeout(limit, resending(connection, invoke)).await,
            Connection::Managed(node) => node.call(limit, invoke).await,
            Connection::Sentinel(sentinels) => match sentinels.primary(limit).await {
                Ok(node) => {
                    let result = node.call(limit.saturating_sub(began.elapsed()), invoke).await;
                    if matches!(result, Ok(Ok(_))) {
                        sentinels.confirm();
                    }
                    result
                }
                Err(problem) => {
                    return Err(StoreError::Store { call: CONNECT, source: problem.into() });
                }
            },
        };
        match result {
            Ok(Err(error)) if is_of_cluster(&error) => {
                let problem =
                    format!("the server replied {}; {NO_CLUSTER}", error.code().unwrap_or_default());
                Err(StoreError::Store { call: CONNECT, source: problem.into() })
            }
            Ok(answer) => answer.map_err(|error| StoreError::Store { call, source: error.into() }),
            Err(_) => Err(StoreError::NoAnswer { call, limit }),
        }
    }
}

/// Whether the URL has another client's parameter for TLS, with a value that does not permit plain text.
fn asks_for_tls(url: &str) -> bool {
    let query = url.split_once('?').unwrap_or_default().1.to_ascii_lowercase();
    query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, ""))).any(|(name, value)| {
        ["ssl", "tls", "encrypt", "cert", "secure"].iter().any(|word| name.contains(word))
            && !["false", "0", "no", "off", "none", "disable", "disabled"].contains(&value)
    })
}
