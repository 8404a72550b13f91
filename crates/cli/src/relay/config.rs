//! The table `[relay]` of the file.

use std::{collections::BTreeMap, net::SocketAddr};

use keylane::{CircuitBreaker, Registration};
use keylane_message::{Route, RouteConfig};
use serde::{Deserialize, Deserializer, de::Error};

use super::{
    brokers::{self, AnySink, BROKERS, BrokerTable},
    kafka::KafkaTable,
    webhook::WebhookTable,
};

/// The routes of a relay, and its health endpoint.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RelayConfig {
    /// The id under which producers find the routes to topics in `outbox_handler`.
    #[serde(default = "handler")]
    handler: String,
    #[expect(dead_code, reason = "every command reads it through `Settings::shards`")]
    database_url: Option<Hidden>,
    #[expect(dead_code, reason = "as above")]
    shards: Option<serde::de::IgnoredAny>,
    /// The address on which `/health` answers; there is none by default.
    pub(crate) health: Option<SocketAddr>,
    #[serde(default)]
    pub(crate) log: LogForm,
    /// What happens to records that no route takes.
    #[serde(default)]
    unrouted: Unrouted,
    pub(crate) kafka: Option<KafkaTable>,
    nats: Option<BrokerTable>,
    rabbitmq: Option<BrokerTable>,
    rocketmq: Option<BrokerTable>,
    #[serde(default)]
    pub(crate) webhook: WebhookTable,
    #[serde(default)]
    pub(crate) route: Vec<RouteConfig>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LogForm {
    #[default]
    Text,
    Json,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Unrouted {
    #[default]
    Fail,
    Skip,
}

/// A text that can be a secret. Its debug form does not contain it, and neither does the refusal of a value that is
/// no text.
#[derive(Clone)]
pub(crate) struct Hidden(pub(crate) String);

impl<'de> Deserialize<'de> for Hidden {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match toml::Value::deserialize(from)? {
            toml::Value::String(text) => Ok(Self(text)),
            other => Err(D::Error::custom(format!(
                "the value is of the type {}, but must be a text: put it in quotes",
                other.type_str()
            ))),
        }
    }
}

impl std::fmt::Debug for Hidden {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("…")
    }
}

/// The routes of each kind of target, compiled.
#[derive(Default)]
pub(crate) struct Routes {
    pub(crate) topics: Vec<Route>,
    pub(crate) endpoints: Vec<Route>,
    /// By the name of the broker.
    pub(crate) brokers: BTreeMap<&'static str, Vec<Route>>,
}

impl RelayConfig {
    /// Compiles the routes.
    ///
    /// # Errors
    /// The mistake, as a sentence.
    pub(crate) fn routes(&self) -> Result<Routes, String> {
        if self.route.is_empty() {
            return Err(
                "relay.route: there is no route: add a table [[relay.route]] with a key `to`".to_owned()
            );
        }
        let mut routes = Routes::default();
        for (at, config) in self.route.iter().enumerate() {
            if let Some(other) = self.route[..at].iter().position(|other| disagree_on_breaker(config, other))
            {
                return Err(format!(
                    "relay.route {}: circuit_breaker differs from that of route {}, but routes to one kind of target \
                     share one breaker: set it on only one of them",
                    at + 1,
                    other + 1
                ));
            }
            let route = compiled(config).map_err(|problem| format!("relay.route {}: {problem}", at + 1))?;
            match brokers::split(&config.to) {
                Some((name, _)) => routes.brokers.entry(name).or_default().push(route),
                None if is_url(config) => routes.endpoints.push(route),
                None => routes.topics.push(route),
            }
        }
        Ok(routes)
    }

    /// Why routes can never deliver, by the validation of their sinks. Errors of [`routes`](Self::routes) are left out.
    pub(crate) fn route_problems(&self) -> Vec<String> {
        let (webhook, kafka) = (self.webhook.config().ok(), self.kafka.as_ref().map(KafkaTable::config));
        let (mut routes, mut problems) = (Routes::default(), Vec::new());
        for (at, config) in self.route.iter().enumerate() {
            let Ok(route) = compiled(config) else { continue };
            let (earlier, invalid) = if let Some((name, _)) = brokers::split(&config.to) {
                (
                    routes.brokers.entry(name).or_default(),
                    self.broker(name).ok().and_then(|sink| sink.problem(&route)),
                )
            } else if is_url(config) {
                let error = webhook.as_ref().and_then(|webhook| webhook.check_route(&route).err());
                (&mut routes.endpoints, error.map(|error| with_keys(&error.to_string())))
            } else {
                let error = kafka.as_ref().and_then(|kafka| kafka.check_route(&route).err());
                (&mut routes.topics, error.map(|error| error.to_string()))
            };
            let shadowed =
                "earlier routes take all of its types, so it is never used: move it up or remove it";
            let problem = invalid.or_else(|| route.is_shadowed_by(earlier).then(|| shadowed.to_owned()));
            problems.extend(problem.map(|problem| format!("relay.route {}: {problem}", at + 1)));
            earlier.push(route);
        }
        problems
    }

    /// The topics, including those of dead letters, whose names depend on the record.
    pub(crate) fn open_topics(&self) -> impl Iterator<Item = &str> {
        let of_topics = self.route.iter().filter(|config| !is_url(config));
        let names = of_topics.flat_map(|config| [Some(config.to.as_str()), config.dead_letters.as_deref()]);
        // A doubled brace is a brace.
        names.flatten().filter(|name| name.replace("{{", "").contains('{'))
    }

    /// A handler for each kind of target that has routes. `breaker` is for those whose routes choose none.
    ///
    /// # Errors
    /// The mistake, as a sentence.
    pub(crate) fn registrations(
        &self,
        breaker: Option<&CircuitBreaker>,
    ) -> Result<Vec<Registration>, String> {
        let Routes { topics, endpoints, brokers } = self.with_breaker(breaker).routes()?;
        let [to_topics, to_endpoints, ..] = self.handlers();
        let mut registrations = Vec::new();
        if !topics.is_empty() {
            let kafka = self.kafka.as_ref();
            let kafka =
                kafka.ok_or("a route names a topic, but there is no table [relay.kafka] with `brokers`")?;
            registrations.push(kafka.sink(topics, self.unrouted)?.registration(to_topics));
        }
        if !endpoints.is_empty() {
            registrations.push(self.webhook.sink(endpoints, self.unrouted)?.registration(to_endpoints));
        }
        for (name, routes) in brokers {
            let id = format!("{}-{name}", self.handler);
            registrations.push(self.broker(name)?.register(id, routes, self.unrouted));
        }
        Ok(registrations)
    }

    fn with_breaker(&self, breaker: Option<&CircuitBreaker>) -> Self {
        let mut config = self.clone();
        for route in &mut config.route {
            if !self.route.iter().any(|other| other.circuit_breaker.is_some() && share_sink(route, other)) {
                route.circuit_breaker = breaker.cloned().map(Some);
            }
        }
        config
    }

    /// The sink of one of the [`BROKERS`], without routes.
    pub(super) fn broker(&self, name: &str) -> Result<Box<dyn AnySink>, String> {
        let mut tables = BROKERS.into_iter().zip([&self.nats, &self.rabbitmq, &self.rocketmq]);
        let table = tables.find_map(|(broker, table)| table.as_ref().filter(|_| broker == name));
        let table = table.ok_or_else(|| {
            format!("a route names {name}, but there is no table [relay.{name}] with `url`")
        })?;
        table.sink(name).map_err(|error| format!("relay.{name}.{error}"))
    }

    /// The ids of the handlers of topics, of endpoints and of the [`BROKERS`], even if they have no routes.
    pub(crate) fn handlers(&self) -> [String; 5] {
        let [nats, rabbitmq, rocketmq] = BROKERS.map(|name| format!("{}-{name}", self.handler));
        [self.handler.clone(), format!("{}-webhook", self.handler), nats, rabbitmq, rocketmq]
    }
}

/// Names the keys of the file where an error of the sink names its methods.
fn with_keys(error: &str) -> String {
    error
        .replace("call WebhookConfig::allow_http", "set relay.webhook.allow_http = true")
        .replace("WebhookConfig::allow_network", "relay.webhook.allow_networks")
}

fn is_url(config: &RouteConfig) -> bool {
    ["https://", "http://"].iter().any(|scheme| config.to.starts_with(scheme))
}

fn share_sink(one: &RouteConfig, other: &RouteConfig) -> bool {
    let sink = |config: &RouteConfig| (brokers::split(&config.to).map(|(name, _)| name), is_url(config));
    sink(one) == sink(other)
}

fn disagree_on_breaker(one: &RouteConfig, other: &RouteConfig) -> bool {
    let choices = one.circuit_breaker.as_ref().zip(other.circuit_breaker.as_ref());
    share_sink(one, other) && choices.is_some_and(|(one, other)| one != other)
}

fn compiled(config: &RouteConfig) -> Result<Route, String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "._-:/*".contains(c);
    let bad = |event: &&String| event.is_empty() || event.len() > 128 || !event.chars().all(plain);
    if let Some(event) = config.events.iter().find(bad) {
        return Err(format!(
            "the pattern {event:?} is not valid: it needs 1 to 128 letters, digits, . _ - : / and * for any text"
        ));
    }
    if config.to.is_empty() {
        return Err("to is empty: name a topic, or the URL of an endpoint".to_owned());
    }
    brokers::without_prefix(config)?.route().map_err(|error| error.to_string())
}

fn handler() -> String {
    "relay".to_owned()
}
