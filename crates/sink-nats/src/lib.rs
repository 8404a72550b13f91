//! Publishes the records of a Keylane outbox to NATS JetStream, at least once and in order per key.
//!
//! ```
//! use keylane_nats::{Nats, NatsSink, Route, SinkConfig, Template};
//!
//! let handler = NatsSink::new(Nats::new("nats://127.0.0.1:4222")?, SinkConfig::default())?
//!     .route(Route::to_template(Template::parse("shop.{type}")?).events(["order.*"]))
//!     .registration("nats"); // for Outbox::builder(pool).handler(…)
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `docs/nats.md` in the repository describes subjects, settings and errors.

mod broker;
mod connection;

pub use broker::Nats;
pub use connection::NatsConnection;
pub use keylane_message::{BodyVersion, Form, Route, RouteConfig, Sink, Template, route};
pub use keylane_sink::{ConfigError, SendError, SinkConfig, Tls};

/// A sink whose targets are JetStream subjects.
pub type NatsSink = keylane_sink::BrokerSink<Nats>;

/// Compiles the code in the manual.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/nats.md")]
pub struct Page;
