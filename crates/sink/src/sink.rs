//! The sink: a batch handler, and a fallback for dead letters.

use std::{fmt, sync::Arc};

use keylane::{BatchResults, HandlerError, Record, Registration, handler::GenericBatchHandler};
use keylane_message::{Binding, Message, NoMessage, Route, RoutedSink, Routes, Sink};
use tokio::time::timeout;

use crate::{
    broker::{Broker, Connection},
    config::SinkConfig,
    error::{ConfigError, SendError},
    sender::Sender,
};

/// Publishes records to a broker, at least once and in order per key.
#[must_use = "register it with `registration`"]
pub struct BrokerSink<B: Broker> {
    routes: Routes,
    sender: Sender<B>,
}

impl<B: Broker> fmt::Debug for BrokerSink<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BrokerSink")
            .field("broker", &B::NAME)
            .field("routes", &self.routes)
            .field("config", &self.sender.config)
            .finish_non_exhaustive()
    }
}

impl<B: Broker> BrokerSink<B> {
    /// Creates a sink without routes. It connects on first use, so a service can start during an outage.
    ///
    /// # Errors
    /// A setting is out of range.
    pub fn new(broker: B, mut config: SinkConfig) -> Result<Self, ConfigError> {
        if let Some(warning) = config.lower_batch_size() {
            tracing::warn!(target: "keylane_sink", broker = B::NAME, "{warning}");
        }
        config.check()?;
        Ok(Self { routes: Routes::default(), sender: Sender::new(broker, config) })
    }

    /// Adds a route. A record takes the first route that accepts it.
    pub fn route(mut self, route: Route) -> Self {
        if let Err(error) = Self::check_route(&route) {
            tracing::warn!(target: "keylane_sink", broker = B::NAME, route = self.routes.count() + 1, %error, "invalid route");
        }
        self.routes.add(route);
        self
    }

    /// Checks a route without connecting.
    ///
    /// # Errors
    /// Why the route can never deliver.
    pub fn check_route(route: &Route) -> Result<(), ConfigError> {
        route
            .check(B::BINDING, B::check_target, B::check_header)
            .map_err(|problem| ConfigError::new("route", problem))
    }

    /// Takes records of all types, and completes those without a route unsent.
    pub fn skip_unrouted(mut self) -> Self {
        self.routes.skip_unrouted();
        self
    }

    /// Connects and describes each target, without publishing.
    ///
    /// # Errors
    /// No connection could be opened, or the credentials were rejected.
    pub async fn probe(&self, targets: &[&str]) -> Result<Vec<Result<String, SendError>>, SendError> {
        let mut connection = self.sender.pool.take(&self.sender.config).await?;
        timeout(self.sender.config.timeout, connection.check_credentials())
            .await
            .map_err(|_| SendError::TimedOut)??;
        let mut found = Vec::new();
        for target in targets {
            found.push(match B::check_target(target) {
                Ok(()) => timeout(self.sender.config.timeout, connection.probe(target))
                    .await
                    .unwrap_or(Err(SendError::TimedOut)),
                Err(problem) => Err(SendError::Rejected(problem)),
            });
        }
        Ok(found)
    }

    /// The sink as a handler of the types that its routes name. Dead letters are the handler's fallback.
    pub fn registration(self, id: impl Into<String>) -> Registration {
        let SinkConfig { batch_size, concurrency, timeout, .. } = self.sender.config;
        let (types, sink) = (self.routes.record_types(), Arc::new(self));
        let registration = Registration::generic_batch(id, types, batch_size, Shared(Arc::clone(&sink)));
        // A connection keeps sending the messages of a call until that drops it.
        let registration = registration.suspendable(false);
        Shared(sink)
            .complete(registration.timeout_from_setting("timeout", timeout, 4).concurrency(concurrency))
    }

    async fn send(&self, records: Vec<&Record>) -> BatchResults {
        let source = &self.sender.config.source;
        let selected = Vec::from_iter(records.iter().map(|record| self.routes.select(record)));
        let write = |index: usize| match &selected[index] {
            Ok(found) => Ok(found.as_ref().map(|found| found.message(source, B::BINDING))),
            Err(error) => Err(SendError::Rejected(error.to_string())),
        };
        let sent = self.sender.send(&records, write).await;
        let sent = sent.into_iter().zip(&records).zip(&selected);
        // Which queue a message reaches is up to the bindings of its exchange, so no other message is evidence for it.
        let judged = |error| if B::BINDING == Binding::Amqp { self.without_evidence(error) } else { error };
        sent.map(|((sent, record), selected)| {
            selected.as_ref().err().and_then(NoMessage::undecodable).map_or(Ok(()), Err)?;
            sent.map_err(|error| self.routes.without_key(record, B::BINDING, self.failure(judged(error))))
                .map_err(|error| self.routes.failure(record, error))
        })
        .collect()
    }

    /// Where evidence cannot decide, a missing target behind a breaker is an outage.
    fn without_evidence(&self, error: SendError) -> SendError {
        match error {
            SendError::Failed(cause) if self.routes.has_circuit_breaker(B::BINDING) => {
                SendError::Unavailable(cause)
            }
            other => other,
        }
    }

    fn failure(&self, error: SendError) -> HandlerError {
        error.into_handler_error(B::NAME, self.sender.config.retry_after)
    }
}

impl<B: Broker> Sink for BrokerSink<B> {
    fn route(self, route: Route) -> Self {
        self.route(route)
    }

    fn registration(self, id: impl Into<String>) -> Registration {
        self.registration(id)
    }
}

impl<B: Broker> GenericBatchHandler for BrokerSink<B> {
    async fn handle(&self, records: &[&Record]) -> BatchResults {
        let to = (self.sender.config.source.as_str(), B::BINDING);
        self.routes.send_admitted(records, to, |admitted| self.send(admitted)).await
    }
}

/// The handler and its fallback use the same connections.
struct Shared<B: Broker>(Arc<BrokerSink<B>>);

impl<B: Broker> GenericBatchHandler for Shared<B> {
    async fn handle(&self, records: &[&Record]) -> BatchResults {
        self.0.handle(records).await
    }
}

impl<B: Broker> RoutedSink for Shared<B> {
    const BINDING: Binding = B::BINDING;

    fn routes(&self) -> &Routes {
        &self.0.routes
    }

    fn source(&self) -> &str {
        &self.0.sender.config.source
    }

    async fn send_dead_letter<'a>(
        &'a self,
        record: &'a Record,
        letter: Message<'a>,
    ) -> Result<(), HandlerError> {
        let sent = self.0.sender.send(&[record], |_| Ok(Some(letter.clone()))).await;
        // A fallback has no retries, so a missing target would fail the record at once.
        sent.into_iter()
            .collect::<Result<(), _>>()
            .map_err(|error| self.0.failure(self.0.without_evidence(error)))
    }
}
