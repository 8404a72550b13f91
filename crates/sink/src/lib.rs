//! The common part of Keylane's sinks for NATS, RabbitMQ, RocketMQ, SQS and SNS.
//!
//! Implement [`Broker`] and [`Connection`] for a client, and [`BrokerSink`] adds routes, per-key order, reconnects and
//! dead letters. Each key has at most one message in flight, so a rejected message is never overtaken and a late one
//! can only be a duplicate.

mod batch;
mod broker;
mod config;
mod error;
mod pool;
mod sender;
mod sink;
mod tls;

pub use broker::{Broker, Connection, Outgoing, join_until};
pub use config::SinkConfig;
pub use error::{ConfigError, SendError};
pub use sink::BrokerSink;
pub use tls::Tls;
