//! The sink: a handler of raw records that sends one request per record.

use std::{sync::Arc, time::Duration};

use keylane::{GenericHandler, HandlerError, Record, Registration};
use keylane_message::{Binding, Message, Route, RoutedSink, Routes, Selected, Sink};
use tokio::time::timeout;

use crate::{
    config::{ConfigError, WebhookConfig},
    hosts::{Applicant, Deferral},
    lookup::{AnyLookup, Endpoint, Lookup},
    sender::Sender,
    verdict::SendError,
};

/// Sends records to HTTP endpoints. See the [crate] for an example.
#[must_use = "register it with WebhookSink::registration"]
pub struct WebhookSink {
    routes: Routes,
    lookup: Option<Box<dyn AnyLookup>>,
    sender: Sender,
}

/// The debug form has no URLs, because they can be secrets.
impl std::fmt::Debug for WebhookSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WebhookSink")
            .field("routes", &self.routes.count())
            .field("config", &self.sender.config)
            .finish_non_exhaustive()
    }
}

impl WebhookSink {
    /// Creates a sink without routes. It does not connect, because an endpoint may be away when a service
    /// starts.
    ///
    /// # Errors
    /// [`ConfigError`]: a setting is not valid.
    pub fn new(config: WebhookConfig) -> Result<Self, ConfigError> {
        config.check()?;
        Self::checked(config)
    }

    /// Creates a sink that asks `lookup` for the URL, secrets and headers of each record.
    ///
    /// The target of a route is then only a name. The [address guard](WebhookConfig::allow_network) applies to every
    /// URL. The secrets and headers of `config` are used only for dead letters, so they never reach a customer.
    ///
    /// # Errors
    /// [`ConfigError`]: a setting is not valid.
    pub fn with_lookup(config: WebhookConfig, lookup: impl Lookup) -> Result<Self, ConfigError> {
        config.check_limits()?;
        let mut sink = Self { lookup: Some(Box::new(lookup)), ..Self::checked(config)? };
        sink.routes.many_destinations();
        Ok(sink)
    }

    fn checked(config: WebhookConfig) -> Result<Self, ConfigError> {
        let sender = Sender::new(config)?;
        let mut routes = Routes::default();
        routes.names_destinations();
        Ok(Self { routes, lookup: None, sender })
    }

    /// Adds a route, whose target is a URL. A record takes the first route that accepts it.
    pub fn route(mut self, route: Route) -> Self {
        let config = &self.sender.config;
        let checked = match self.lookup {
            Some(_) => config.check_route_to(&route, |_| Ok(())),
            None => config.check_route(&route),
        };
        if let Err(error) = checked {
            tracing::warn!(target: "keylane_webhook", route = self.routes.count() + 1, %error, "invalid route");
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
        let WebhookConfig { timeout, concurrency, .. } = self.sender.config;
        let (types, sink) = (self.routes.record_types(), Arc::new(self));
        let registration = Registration::generic(id, types, Relay(Arc::clone(&sink)));
        // One timeout for the lookup, and one for the request.
        Relay(sink)
            .complete(registration.timeout_from_setting("timeout", timeout, 2).concurrency(concurrency))
    }

    async fn send(&self, record: &Record, selected: &Selected<'_>) -> Result<(), HandlerError> {
        let WebhookConfig { source, timeout: limit, retry_after, .. } = &self.sender.config;
        let mut found = None;
        if let Some(lookup) = &self.lookup {
            let late = |_| SendError::LookupTimedOut { limit: *limit }.told(*retry_after);
            let Some(endpoint) = timeout(*limit, lookup.find(record)).await.map_err(late)?? else {
                record.delivery.sends_nothing();
                return Ok(());
            };
            found = Some(endpoint);
        }
        let message = selected.message(source, Binding::Http);
        let request = self.sender.prepare(record, message, found.as_ref())?;
        if let Some(Endpoint { url, rate: Some((account, rate)), .. }) = &found {
            // The circuit is that of the URL, and is asked first so that a dead endpoint takes no turns.
            record.delivery.sends_to(url)?;
            record.delivery.sends_at(account, *rate).await?;
        }
        let endpoint = request.endpoint.clone();
        let _slot = match self.routes.has_one_host() {
            true => None,
            false => {
                let applicant = Applicant { host: &endpoint, tenant: record.delivery.tenant.as_ref() };
                Some(self.sender.hosts.slot(applicant).await.map_err(|Deferral { delay, is_silent }| {
                    let endpoint = endpoint.clone();
                    let error =
                        if is_silent { SendError::Silent { endpoint } } else { SendError::Busy { endpoint } };
                    error.told(delay).deferred(delay)
                })?)
            }
        };
        match &found {
            Some(found) => record.delivery.sends_to(&found.url)?,
            None => self.routes.admit(selected.route, record, source, Binding::Http)?,
        }
        self.sender.deliver(request, Some(selected.route)).await
    }
}

impl Sink for WebhookSink {
    fn route(self, route: Route) -> Self {
        self.route(route)
    }

    fn registration(self, id: impl Into<String>) -> Registration {
        self.registration(id)
    }
}

impl GenericHandler for WebhookSink {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        match self.routes.select(record) {
            Ok(Some(selected)) => {
                let sent = self.send(record, &selected).await;
                sent.map_err(|error| {
                    selected.route.failure(self.routes.without_key(record, Binding::Http, error))
                })
            }
            Ok(None) => Ok(()),
            Err(error) => {
                Err(error.undecodable().unwrap_or_else(|| SendError::from(error).told(Duration::ZERO)))
            }
        }
    }
}

/// The sink as a handler.
struct Relay(Arc<WebhookSink>);

impl GenericHandler for Relay {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        self.0.handle(record).await
    }
}

impl RoutedSink for Relay {
    const BINDING: Binding = Binding::Http;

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
        // A sink with a lookup may have been created without a secret.
        self.0.sender.config.check_secret().map_err(HandlerError::permanent)?;
        self.0.sender.deliver(self.0.sender.prepare(record, letter, None)?, None).await
    }
}
