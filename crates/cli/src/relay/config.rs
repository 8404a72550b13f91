//! The table `[relay]` of the file.

use std::{collections::BTreeMap, net::SocketAddr};

use keylane::{CircuitBreaker, Registration};
use keylane_message::RouteConfig;
use keylane_webhook::WebhookConfig;
use serde::{Deserialize, de::IgnoredAny};

use super::{
    kind::Kind,
    routes::{self, Group},
    target::Target,
    targets::{
        broker::BrokerTable,
        kafka::{self, KafkaConfig},
    },
};
use crate::settings::{Hidden, PasswordTable};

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
    shards: Option<IgnoredAny>,
    #[expect(dead_code, reason = "as above")]
    password_file: Option<IgnoredAny>,
    #[expect(dead_code, reason = "as above")]
    password_command: Option<IgnoredAny>,
    #[expect(dead_code, reason = "as above")]
    password_refresh: Option<IgnoredAny>,
    /// The address on which `/health` answers; there is none by default.
    pub(crate) health: Option<SocketAddr>,
    #[serde(default)]
    pub(crate) log: LogForm,
    /// What happens to records that no route takes.
    #[serde(default)]
    pub(crate) unrouted: Unrouted,
    kafka: Option<KafkaConfig>,
    kafka_token: Option<PasswordTable>,
    nats: Option<BrokerTable>,
    rabbitmq: Option<BrokerTable>,
    rocketmq: Option<BrokerTable>,
    #[serde(default)]
    sqs: BrokerTable,
    #[serde(default)]
    sns: BrokerTable,
    #[serde(default)]
    webhook: WebhookConfig,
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

impl RelayConfig {
    /// Compiles the routes.
    ///
    /// # Errors
    /// The mistake, as a sentence.
    pub(super) fn groups(&self) -> Result<BTreeMap<Kind, Group>, String> {
        routes::compile(&self.route, None)
    }

    /// The settings of a kind of target.
    ///
    /// # Errors
    /// They are missing or invalid.
    pub(super) fn target(&self, kind: Kind) -> Result<Box<dyn Target>, String> {
        let name = kind.name();
        let table = match kind {
            Kind::Kafka => {
                let config = self.kafka.as_ref();
                let config = config
                    .ok_or("a route names a topic, but there is no table [relay.kafka] with `brokers`")?;
                let token = self.kafka_token.as_ref().map(|table| table.required("relay.kafka_token"));
                return kafka::target(config, token.transpose()?);
            }
            Kind::Webhook => return Ok(Box::new(self.webhook.clone())),
            Kind::Nats => self.nats.as_ref(),
            Kind::RabbitMq => self.rabbitmq.as_ref(),
            Kind::RocketMq => self.rocketmq.as_ref(),
            Kind::Sqs => Some(&self.sqs),
            Kind::Sns => Some(&self.sns),
        };
        let table = table.ok_or_else(|| {
            format!("a route names {name}, but there is no table [relay.{name}] with `url`")
        })?;
        table.target(kind).map_err(|error| format!("relay.{name}.{error}"))
    }

    /// Why routes can never deliver, by the validation of their sinks. Errors of `groups` and `target` are left out.
    pub(super) fn route_problems(&self) -> Vec<String> {
        let mut problems = self.shadowed_routes();
        for (kind, Group { routes, numbers }) in self.groups().unwrap_or_default() {
            let Ok(target) = self.target(kind) else { continue };
            for (route, number) in routes.iter().zip(numbers) {
                problems.extend(target.problem(route).map(|problem| (number, problem)));
            }
        }
        problems.into_iter().map(|(number, problem)| format!("relay.route {number}: {problem}")).collect()
    }

    /// Whether a sink sends tenants to its target.
    pub(super) fn is_fair(&self) -> bool {
        self.sqs.fair || self.sns.fair
    }

    /// The problem of each route that can never get a record, by its number.
    pub(super) fn shadowed_routes(&self) -> BTreeMap<usize, String> {
        const SHADOWED: &str =
            "earlier routes take all of its types, so it is never used: move it up or remove it";
        let mut problems = BTreeMap::new();
        for Group { routes, numbers } in self.groups().unwrap_or_default().into_values() {
            for (at, (route, number)) in routes.iter().zip(numbers).enumerate() {
                if route.is_shadowed_by(&routes[..at]) {
                    problems.insert(number, SHADOWED.to_owned());
                }
            }
        }
        problems
    }

    /// A handler for each kind of target that has routes. `breaker` is for those whose routes choose none.
    ///
    /// # Errors
    /// The mistake, as a sentence.
    pub(super) fn registrations(
        &self,
        breaker: Option<&CircuitBreaker>,
    ) -> Result<Vec<Registration>, String> {
        let register = |(kind, group): (Kind, Group)| {
            self.target(kind)?.register(self.handler_of(kind), group.routes, self.unrouted == Unrouted::Skip)
        };
        // The relay reports shadowed routes by their numbers in its file, and `migrate` works despite them.
        let unchecked = |sink: Registration| sink.sink(Vec::new());
        routes::compile(&self.route, breaker)?
            .into_iter()
            .map(|routes| register(routes).map(unchecked))
            .collect()
    }

    pub(super) fn handler_of(&self, kind: Kind) -> String {
        kind.handler(&self.handler)
    }

    /// The ids of all handlers of the relay, even of those without routes.
    pub(super) fn handlers(&self) -> Vec<String> {
        Kind::ALL.into_iter().map(|kind| self.handler_of(kind)).collect()
    }
}

fn handler() -> String {
    crate::settings::RELAY_HANDLER.to_owned()
}
