//! Publishes the records of a Keylane outbox to Apache RocketMQ 5, at least once and in order per key.
//!
//! A route's target is `topic` or `topic:tag`, and its key is the FIFO message group. The sink calls the gRPC API of
//! the RocketMQ proxy.
//!
//! ```
//! use keylane_rocketmq::{RocketMq, RocketMqSink, Route, SinkConfig};
//!
//! let handler = RocketMqSink::new(RocketMq::new("http://127.0.0.1:8081")?, SinkConfig::default())?
//!     .route(Route::to("orders:placed").events(["order.placed"]))
//!     .registration("rocketmq"); // for Outbox::builder(pool).handler(…)
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `docs/rocketmq.md` in the repository describes messages, settings and errors.

mod broker;
mod connection;
mod grpc;
mod protocol;
mod queues;

pub use broker::RocketMq;
pub use connection::RocketMqConnection;
pub use keylane_message::{BodyVersion, Form, Route, RouteConfig, Sink, Template, route};
pub use keylane_sink::{ConfigError, SendError, SinkConfig, Tls};

/// A sink whose targets are topics, each with an optional tag.
pub type RocketMqSink = keylane_sink::BrokerSink<RocketMq>;

/// Compiles the code in the manual.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/rocketmq.md")]
pub struct Page;
