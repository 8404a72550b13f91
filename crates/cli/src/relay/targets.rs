//! The [`Target`](super::target::Target) of each sink.

#[cfg_attr(
    not(all(
        feature = "relay-aws",
        feature = "relay-nats",
        feature = "relay-rabbitmq",
        feature = "relay-rocketmq"
    )),
    allow(
        dead_code,
        unused_variables,
        unreachable_code,
        reason = "every build reads the tables of all brokers"
    )
)]
pub(super) mod broker;
#[cfg(feature = "kafka")]
pub(super) mod kafka;
#[cfg(feature = "kafka")]
mod token;
mod webhook;

/// A file with a table for Kafka stays readable.
#[cfg(not(feature = "kafka"))]
pub(super) mod kafka {
    use crate::{
        relay::{kind::Kind, target::Target},
        settings::Password,
    };

    pub(crate) type KafkaConfig = serde::de::IgnoredAny;

    pub(in crate::relay) fn target(_: &KafkaConfig, _: Option<Password>) -> Result<Box<dyn Target>, String> {
        Err(Kind::Kafka.missing())
    }
}
