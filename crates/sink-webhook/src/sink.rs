//! The sink: a handler of raw records that sends one request per record.

use std::{sync::Arc, time::Duration};

use keylane::{GenericHandler, HandlerError, Record, Registration};
use keylane_message::{Binding, Message, Route, RoutedSink, Routes, Selected, Sink};
use tokio::time::timeout;

use crate::{
    backoff::{Backoff, Paused, Ticket, Trouble},
    client::{Answer, Client},
    config::{ConfigError, WebhookConfig},
    lookup::{AnyLookup, Endpoint, Lookup},
    request::{endpoint, request},
    verdict::{SendError, Verdict, is_gone, verdict, verdict_on},
};

/// The shortest pause for an endpoint that is away.
const LEAST_PAUSE: Duration = Duration::from_millis(100);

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
        let sender = Sender { client: Client::new(&config)?, config, backoff: Backoff::default() };
        Ok(Self { routes: Routes::default(), lookup: None, sender })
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
                return Ok(());
            };
            found = Some(endpoint);
        }
        let message = selected.message(source, Binding::Http);
        self.sender.deliver(record, message, Some(selected.route), found.as_ref()).await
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
                self.send(record, &selected).await.map_err(|error| selected.route.failure(error))
            }
            Ok(None) => Ok(()),
            Err(error) => Err(SendError::from(error).told(Duration::ZERO)),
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
        self.0.sender.deliver(record, letter, None, None).await
    }
}

/// The state that the calls of a sink share.
struct Sender {
    config: WebhookConfig,
    client: Client,
    backoff: Backoff,
}

impl Sender {
    /// Sends a message unless its URL or host is paused. A dead letter has no route.
    async fn deliver(
        &self,
        record: &Record,
        message: Message<'_>,
        route: Option<&Route>,
        found: Option<&Endpoint>,
    ) -> Result<(), HandlerError> {
        let WebhookConfig { retry_after, timeout: limit, .. } = self.config;
        let rejected = |error: SendError| error.told(Duration::ZERO);
        let (url, secrets, headers) = match found {
            Some(Endpoint { url, secrets, headers }) => (url.as_str(), secrets, headers),
            None => (&*message.target, &self.config.secrets, &self.config.headers),
        };
        let (uri, endpoint) = endpoint(url, &self.config).map_err(rejected)?;
        let ticket = self.backoff.admit(record.delivery.id, &endpoint, url, retry_after);
        let request = request(uri, message, record, secrets, headers).map_err(rejected)?;
        let ticket = ticket.map_err(|Paused { wait, cause }| SendError::Paused { cause }.told(wait))?;
        let (error, trouble) = match timeout(limit, self.client.send(&endpoint, request)).await {
            Ok(Ok(answer)) => return self.judge(ticket, endpoint, answer, route),
            Ok(Err((error, _))) if error.verdict() == Verdict::Rejected => return Err(rejected(error)),
            Ok(Err(failure)) => failure,
            Err(_) => (SendError::TimedOut { endpoint, limit }, Trouble::NoResponse),
        };
        let counts = ticket.failed(trouble, error.to_string(), retry_after);
        Err(error.judged(if counts { Verdict::Other } else { Verdict::Away }, retry_after))
    }

    fn judge(
        &self,
        ticket: Ticket<'_>,
        endpoint: String,
        Answer { status, pause: asked, body }: Answer,
        route: Option<&Route>,
    ) -> Result<(), HandlerError> {
        let WebhookConfig { retry_after, max_retry_after, .. } = self.config;
        let verdict = route.map_or(verdict(status), |route| verdict_on(route, status));
        let error = SendError::Status { endpoint, status, body };
        let pause = asked.map_or(retry_after, |asked| asked.clamp(LEAST_PAUSE, max_retry_after));
        if route.is_some_and(|route| is_gone(route, status)) {
            ticket.failed(Trouble::PauseRequested, error.to_string(), max_retry_after);
        } else if verdict == Verdict::Away {
            let trouble = if asked.is_some() { Trouble::PauseRequested } else { Trouble::Unavailable };
            ticket.failed(trouble, error.to_string(), pause);
        } else {
            ticket.responded();
        }
        match verdict {
            Verdict::Delivered => Ok(()),
            _ if asked.is_some() => Err(error.judged(verdict, pause).retry_after(pause)),
            _ => Err(error.judged(verdict, pause)),
        }
    }
}
