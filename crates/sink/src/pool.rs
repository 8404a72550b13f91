//! Idle connections, and reconnects during an outage.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::time::{Instant, timeout};

use crate::{
    broker::{Broker, Connection},
    config::SinkConfig,
    error::SendError,
};

/// The handler's concurrency bounds the number of connections.
pub(crate) struct Pool<B: Broker> {
    broker: B,
    idle: Mutex<Vec<B::Connection>>,
    /// The last failure to connect. Locked while connecting, so that one batch at a time tries.
    outage: tokio::sync::Mutex<Option<(Instant, SendError)>>,
}

impl<B: Broker> Pool<B> {
    pub(crate) fn new(broker: B) -> Self {
        Self { broker, idle: Mutex::default(), outage: tokio::sync::Mutex::default() }
    }

    /// Takes at most twice the timeout.
    pub(crate) async fn take(&self, config: &SinkConfig) -> Result<B::Connection, SendError> {
        match self.take_idle() {
            Some(connection) => Ok(connection),
            None => self.connect(config).await,
        }
    }

    /// Opens a new connection, unless that has just failed. Takes at most twice the timeout.
    pub(crate) async fn connect(&self, config: &SinkConfig) -> Result<B::Connection, SendError> {
        let mut outage =
            timeout(config.timeout, self.outage.lock()).await.map_err(|_| SendError::TimedOut)?;
        if let Some((since, error)) = &*outage
            && since.elapsed() < config.retry_after
        {
            return Err(error.clone());
        }
        let error = match timeout(config.timeout, self.broker.connect()).await {
            Ok(Ok(connection)) => {
                if outage.take().is_some() {
                    tracing::info!(target: "keylane_sink", broker = B::NAME, "reconnected");
                }
                return Ok(connection);
            }
            Ok(Err(error @ SendError::Unavailable(_))) => error,
            Ok(Err(error)) => SendError::unavailable(error),
            Err(_) => SendError::TimedOut,
        };
        if outage.replace((Instant::now(), error.clone())).is_none_or(|(_, last)| last != error) {
            tracing::warn!(target: "keylane_sink", broker = B::NAME, %error, "cannot connect; backing off");
        }
        Err(error)
    }

    pub(crate) fn put(&self, connection: B::Connection) {
        self.idle().push(connection);
    }

    fn take_idle(&self) -> Option<B::Connection> {
        let mut idle = self.idle();
        idle.retain(Connection::is_open);
        idle.pop()
    }

    fn idle(&self) -> MutexGuard<'_, Vec<B::Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
