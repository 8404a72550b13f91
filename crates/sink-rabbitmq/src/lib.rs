//! Publishes the records of a Keylane outbox to RabbitMQ, at least once and in order per key.
//!
//! A route's target is the exchange, and its key is the routing key.
//!
//! ```
//! use keylane_rabbitmq::{RabbitMq, RabbitMqSink, Route, SinkConfig, Template};
//!
//! let handler = RabbitMqSink::new(RabbitMq::new("amqp://127.0.0.1:5672/%2f")?, SinkConfig::default())?
//!     .route(Route::to("orders").key_template(Template::parse("{type}")?))
//!     .registration("rabbitmq"); // for Outbox::builder(pool).handler(…)
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `docs/rabbitmq.md` in the repository describes messages, settings and errors.

mod broker;
mod connection;
mod properties;
mod socket;

pub use broker::RabbitMq;
pub use connection::RabbitMqConnection;
pub use keylane_message::{BodyVersion, Form, Route, RouteConfig, Sink, Template, route};
pub use keylane_sink::{ConfigError, SendError, SinkConfig, Tls};

/// A sink whose targets are exchanges.
pub type RabbitMqSink = keylane_sink::BrokerSink<RabbitMq>;

/// Compiles the code in the manual.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/rabbitmq.md")]
pub struct Page;
