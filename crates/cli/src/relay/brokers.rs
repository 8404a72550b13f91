//! Routes to NATS, RabbitMQ and RocketMQ, whose targets start with the broker's name: `to = "nats:orders.{key}"`.

#[cfg_attr(
    not(all(feature = "nats", feature = "rabbitmq", feature = "rocketmq")),
    allow(dead_code, unused_variables, reason = "every build reads the tables of all brokers")
)]
mod table;

use async_trait::async_trait;
use keylane::Registration;
use keylane_message::{Route, RouteConfig};
use keylane_sink::{Broker, BrokerSink, SendError};

pub(super) use self::table::BrokerTable;
use super::config::Unrouted;

/// Each names a target prefix, a table in `[relay]`, a Cargo feature and the suffix of a handler id.
pub(super) const BROKERS: [&str; 3] = ["nats", "rabbitmq", "rocketmq"];

/// The broker that a target names, and the rest of the target.
pub(super) fn split(target: &str) -> Option<(&'static str, &str)> {
    BROKERS.into_iter().find_map(|name| Some((name, target.strip_prefix(name)?.strip_prefix(':')?)))
}

/// The route as its sink takes it.
pub(super) fn without_prefix(config: &RouteConfig) -> Result<RouteConfig, String> {
    let mut bare = config.clone();
    let Some((broker, target)) = split(&config.to) else { return Ok(bare) };
    if target.starts_with("//") {
        return Err(format!("to is a URL: write {broker}:NAME, and put the URL in [relay.{broker}]"));
    }
    bare.to = target.to_owned();
    bare.dead_letters = match config.dead_letters.as_deref().map(split) {
        None => None,
        Some(Some((same, target))) if same == broker => Some(target.to_owned()),
        Some(_) => return Err(format!("dead_letters must be on the same broker: start it with {broker}:")),
    };
    Ok(bare)
}

/// A sink of any broker.
#[async_trait]
pub(super) trait AnySink: Send + Sync {
    fn problem(&self, route: &Route) -> Option<String>;

    async fn look_up(&self, targets: &[&str]) -> Result<Vec<Result<String, SendError>>, SendError>;

    fn register(self: Box<Self>, id: String, routes: Vec<Route>, unrouted: Unrouted) -> Registration;
}

#[async_trait]
impl<B: Broker> AnySink for BrokerSink<B> {
    fn problem(&self, route: &Route) -> Option<String> {
        Self::check_route(route).err().map(|error| error.problem)
    }

    async fn look_up(&self, targets: &[&str]) -> Result<Vec<Result<String, SendError>>, SendError> {
        self.probe(targets).await
    }

    fn register(self: Box<Self>, id: String, routes: Vec<Route>, unrouted: Unrouted) -> Registration {
        let sink = routes.into_iter().fold(*self, Self::route);
        if unrouted == Unrouted::Skip { sink.skip_unrouted().registration(id) } else { sink.registration(id) }
    }
}
