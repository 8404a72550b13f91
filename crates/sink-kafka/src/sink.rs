//! The sink: a handler of batches of raw records.

use std::sync::Arc;

use keylane::{BatchResults, HandlerError, Record, Registration, handler::GenericBatchHandler};
use keylane_message::{Binding, Message, NoMessage, Route, RoutedSink, Routes, Selected, Sink};

use crate::{
    call::{Call, Keyed},
    config::{ConfigError, KafkaConfig},
    producers::Producers,
    session::Outgoing,
    verdict::{NotSent, SendError, Verdict},
};

/// Sends records to Kafka. See the [crate] for an example.
#[must_use = "register it with KafkaSink::registration"]
#[derive(Debug)]
pub struct KafkaSink {
    routes: Routes,
    pub(crate) producers: Producers,
}

impl KafkaSink {
    /// Creates a sink without routes. It does not connect, because Kafka may be away when a service starts.
    ///
    /// # Errors
    /// [`ConfigError`]: a setting is not valid.
    pub fn new(config: KafkaConfig) -> Result<Self, ConfigError> {
        Ok(Self { routes: Routes::default(), producers: Producers::new(config)? })
    }

    /// Adds a route. A record takes the first route that accepts it.
    pub fn route(mut self, route: Route) -> Self {
        if let Err(error) = self.producers.config.check_route(&route) {
            tracing::warn!(target: "keylane_kafka", route = self.routes.count() + 1, %error, "invalid route");
        }
        self.routes.add(route);
        self
    }

    /// Takes records of all types, and completes records without a route unsent. By default the outbox writes
    /// records for the sink only for the types of its routes, and a record without a route fails.
    pub fn skip_unrouted(mut self) -> Self {
        self.routes.skip_unrouted();
        self
    }

    /// The sink as a handler, with the limits of its settings. It takes the types that its routes name. It
    /// takes all types if a route names none, or after [`skip_unrouted`](Self::skip_unrouted). If a route has
    /// dead letters, they are the handler's fallback.
    pub fn registration(self, id: impl Into<String>) -> Registration {
        let KafkaConfig { batch_size, concurrency, patience, .. } = self.producers.config;
        let (types, sink) = (self.routes.record_types(), Arc::new(self));
        let registration = Registration::generic_batch(id, types, batch_size, Relay(Arc::clone(&sink)));
        // The client keeps sending the messages of a call until that is dropped.
        let registration = registration.suspendable(false);
        Relay(sink)
            .complete(registration.timeout_from_setting("patience", patience, 2).concurrency(concurrency))
    }

    async fn send(&self, records: Vec<&Record>) -> BatchResults {
        let planned =
            Vec::from_iter(records.iter().map(|record| Planned(record, self.routes.select(record))));
        let (planned, source) = (Vec::from_iter(&planned), &self.producers.config.source);
        let sent = Call::new(&self.producers, &planned, Planned::fate, |one| one.message(source)).run().await;
        let sent = sent.into_iter().zip(&planned);
        sent.map(|(sent, Planned(record, selected))| {
            selected.as_ref().err().and_then(NoMessage::undecodable).map_or(Ok(()), Err)?;
            sent.map_err(|error| self.routes.without_key(record, Binding::Kafka, self.failure(record, error)))
                .map_err(|error| self.routes.failure(record, error))
        })
        .collect()
    }

    fn failure(&self, record: &Record, error: NotSent) -> HandlerError {
        if error.is_of_all_topics() {
            // The unnamed destination is always admitted.
            let _ = record.delivery.sends_to("");
        }
        match self.is_outage_of_topic(&error) {
            true => HandlerError::new(error.error).class("kafka-rejected"),
            false => error.told(self.producers.config.retry_after),
        }
    }

    /// Behind a breaker, a missing topic is an ordinary failure, which counts only with evidence.
    fn is_outage_of_topic(&self, error: &NotSent) -> bool {
        error.is_of_missing_topic() && self.routes.has_circuit_breaker(Binding::Kafka)
    }
}

/// A record, and what its routes make of it.
struct Planned<'a>(&'a Record, Result<Option<Selected<'a>>, NoMessage>);

impl Planned<'_> {
    /// Whether to send the record. `None`: skip it.
    fn fate(&self) -> Option<Result<(), SendError>> {
        self.1
            .as_ref()
            .map(|selected| selected.as_ref().map(drop))
            .map_err(|error| error.clone().into())
            .transpose()
    }

    fn message<'a>(&'a self, source: &'a str) -> Option<Outgoing<'a>> {
        Some(self.1.as_ref().ok()?.as_ref()?.message(source, Binding::Kafka).into())
    }
}

impl Keyed for Planned<'_> {
    fn key(&self) -> &str {
        self.0.key()
    }
}

impl Sink for KafkaSink {
    fn route(self, route: Route) -> Self {
        self.route(route)
    }

    fn registration(self, id: impl Into<String>) -> Registration {
        self.registration(id)
    }
}

impl GenericBatchHandler for KafkaSink {
    async fn handle(&self, records: &[&Record]) -> BatchResults {
        let to = (self.producers.config.source.as_str(), Binding::Kafka);
        self.routes.send_admitted(records, to, |admitted| self.send(admitted)).await
    }
}

/// The sink as a handler.
struct Relay(Arc<KafkaSink>);

impl GenericBatchHandler for Relay {
    async fn handle(&self, records: &[&Record]) -> BatchResults {
        self.0.handle(records).await
    }
}

impl RoutedSink for Relay {
    const BINDING: Binding = Binding::Kafka;

    fn routes(&self) -> &Routes {
        &self.0.routes
    }

    fn source(&self) -> &str {
        &self.0.producers.config.source
    }

    async fn send_dead_letter<'a>(
        &'a self,
        record: &'a Record,
        letter: Message<'a>,
    ) -> Result<(), HandlerError> {
        let (records, message) = ([record], |_| Some(Outgoing::from(letter.clone())));
        let sent = Call::new(&self.0.producers, &records, |_| Some(Ok(())), message).run().await;
        sent.into_iter().next().unwrap_or(Ok(())).map_err(|mut error| {
            // A fallback has no retries, so a missing topic would fail the record at once.
            if self.0.is_outage_of_topic(&error) {
                error.verdict = Verdict::Away;
            }
            error.told(self.0.producers.config.retry_after)
        })
    }
}
