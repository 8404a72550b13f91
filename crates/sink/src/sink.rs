//! The sink: a batch handler, and a fallback for dead letters.

use std::{fmt, sync::Arc, time::Duration};

use keylane::{
    BatchResults, Failure, HandlerError, Record, RecordTypes, Registration,
    handler::{BoxFuture, Context, FallbackCall, GenericBatchHandler},
};
use keylane_message::{Message, Route, Routes, Sink};
use tokio::time::{Instant, timeout};

use crate::{
    batch::Batch,
    broker::{Broker, Connection, Outgoing},
    config::SinkConfig,
    error::{ConfigError, SendError},
    pool::Pool,
};

/// Publishes records to a broker, at least once and in order per key.
#[must_use = "register it with `registration`"]
pub struct BrokerSink<B: Broker> {
    routes: Routes,
    skip_unrouted: bool,
    config: SinkConfig,
    pool: Pool<B>,
}

impl<B: Broker> fmt::Debug for BrokerSink<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BrokerSink")
            .field("broker", &B::NAME)
            .field("routes", &self.routes)
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl<B: Broker> BrokerSink<B> {
    /// Creates a sink without routes. It connects on first use, so a service can start during an outage.
    ///
    /// # Errors
    /// A setting is out of range.
    pub fn new(broker: B, config: SinkConfig) -> Result<Self, ConfigError> {
        config.check()?;
        Ok(Self { routes: Routes::default(), skip_unrouted: false, config, pool: Pool::new(broker) })
    }

    /// Adds a route. A record takes the first route that accepts its type.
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
    pub fn skip_unrouted(self) -> Self {
        Self { skip_unrouted: true, ..self }
    }

    /// Connects and describes each target, without publishing.
    ///
    /// # Errors
    /// No connection could be opened, or the credentials were rejected.
    pub async fn probe(&self, targets: &[&str]) -> Result<Vec<Result<String, SendError>>, SendError> {
        let mut connection = self.pool.take(&self.config).await?;
        timeout(self.config.timeout, connection.check_credentials())
            .await
            .map_err(|_| SendError::TimedOut)??;
        let mut found = Vec::new();
        for target in targets {
            found.push(match B::check_target(target) {
                Ok(()) => timeout(self.config.timeout, connection.probe(target))
                    .await
                    .unwrap_or(Err(SendError::TimedOut)),
                Err(problem) => Err(SendError::Rejected(problem)),
            });
        }
        Ok(found)
    }

    /// The sink as a handler of the types that its routes name. Dead letters are the handler's fallback.
    pub fn registration(self, id: impl Into<String>) -> Registration {
        let types = if self.skip_unrouted { RecordTypes::all() } else { self.routes.record_types() };
        let sink = Arc::new(self);
        let registration =
            Registration::generic_batch(id, types, sink.config.batch_size, Shared(Arc::clone(&sink)))
                // Connecting and sending take at most two timeouts each; reaching this limit would count an attempt.
                .timeout(sink.config.timeout * 4 + Duration::from_secs(10))
                .concurrency(sink.config.concurrency);
        let registration = sink.routes.with_circuit_breaker(registration, B::BINDING);
        if sink.routes.has_dead_letters() {
            registration.with_fallback_call(Shared(sink))
        } else {
            registration
        }
    }

    async fn send<'a>(
        &self,
        records: &[&'a Record],
        message: impl Fn(&'a Record) -> Option<Message<'a>>,
    ) -> Vec<Result<(), SendError>> {
        let mut connection = match self.pool.take(&self.config).await {
            Ok(connection) => connection,
            Err(error) => return vec![Err(error); records.len()],
        };
        let mut batch =
            Batch::new(records.iter().map(|record| (record.delivery.key.as_str(), record.payload.len())));
        let started = Instant::now();
        while started.elapsed() < self.config.timeout
            && let Some(round) = batch.next_round()
        {
            let alone = round.len() == 1;
            let (mut indexes, mut messages) = (Vec::new(), Vec::new());
            for index in round {
                let record = records[index];
                match message(record).map(checked::<B>) {
                    Some(Ok(message)) => {
                        indexes.push(index);
                        messages.push(Outgoing::new(record, message));
                    }
                    Some(Err(problem)) => batch.settle(index, Err(SendError::Rejected(problem)), alone),
                    None => batch.settle(index, self.unrouted(record), alone),
                }
            }
            let results = connection.publish(&messages, Instant::now() + self.config.timeout).await;
            let is_broken = !connection.is_open() || results.contains(&Err(SendError::TimedOut));
            indexes.into_iter().zip(results).for_each(|(index, result)| batch.settle(index, result, alone));
            if is_broken {
                return batch.results;
            }
        }
        self.pool.put(connection);
        batch.results
    }

    fn unrouted(&self, record: &Record) -> Result<(), SendError> {
        if self.skip_unrouted {
            return Ok(());
        }
        let record_type = &record.delivery.record_type;
        Err(SendError::Rejected(format!(
            "no route takes the type {record_type}: add one, or skip unrouted records"
        )))
    }

    async fn dead_letter(&self, context: Context<'_>, failure: &Failure) -> Result<(), HandlerError> {
        let (record, source) = (context.record(), &self.config.source);
        if let Some(kept) = self.routes.keep_dead_letter(context, failure, source, B::BINDING).await {
            return kept;
        }
        let letter = self.routes.dead_letter(record, failure, source, B::BINDING);
        let letter =
            letter.ok_or_else(|| HandlerError::permanent("the record's route has no dead letters"))?;
        let sent = self.send(&[record], |_| Some(letter.clone())).await;
        sent.into_iter().collect::<Result<(), _>>().map_err(|error| self.failure(error))
    }

    fn failure(&self, error: SendError) -> HandlerError {
        error.into_handler_error(B::NAME, self.config.retry_after)
    }
}

fn checked<B: Broker>(message: Message<'_>) -> Result<Message<'_>, String> {
    B::check_target(&message.target)?;
    message.headers.iter().try_for_each(|(name, value)| B::check_header(name, value))?;
    Ok(message)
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
        let source = &self.config.source;
        let sent = self
            .send(records, |record| Some(self.routes.of(record)?.message(record, source, B::BINDING)))
            .await;
        let sent = sent.into_iter().zip(records);
        sent.map(|(sent, record)| sent.map_err(|error| self.routes.failure(record, self.failure(error))))
            .collect()
    }
}

/// The handler and its fallback use the same connections.
struct Shared<B: Broker>(Arc<BrokerSink<B>>);

impl<B: Broker> GenericBatchHandler for Shared<B> {
    async fn handle(&self, records: &[&Record]) -> BatchResults {
        self.0.handle(records).await
    }
}

impl<B: Broker> FallbackCall for Shared<B> {
    fn call<'a>(
        &'a self,
        context: Context<'a>,
        failure: &'a Failure,
    ) -> BoxFuture<'a, Result<(), HandlerError>> {
        Box::pin(self.0.dead_letter(context, failure))
    }
}
