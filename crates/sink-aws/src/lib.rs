//! Publishes the records of a Keylane outbox to Amazon SQS and SNS, at least once. FIFO queues and topics keep the order
//! of each key.
//!
//! ```
//! use keylane_aws::{Aws, Route, SinkConfig, SqsSink};
//!
//! let handler = SqsSink::new(Aws::from_env().sqs(), SinkConfig::default())?
//!     .route(Route::to("orders.fifo").events(["order.*"]))
//!     .registration("sqs"); // for Outbox::builder(pool).handler(…)
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `docs/aws.md` in the repository describes messages, settings and errors.

mod account;
mod entry;
mod fault;
mod pool;
mod requests;
mod sns;
mod sqs;

pub use account::Aws;
pub use aws_config::SdkConfig;
pub use keylane_message::{BodyVersion, Form, Route, RouteConfig, Sink, Template, route};
pub use keylane_sink::{ConfigError, SendError, SinkConfig};
pub use sns::{Sns, SnsConnection};
pub use sqs::{Sqs, SqsConnection};

/// A sink whose targets are the names or URLs of queues.
pub type SqsSink = keylane_sink::BrokerSink<Sqs>;

/// A sink whose targets are the ARNs of topics.
pub type SnsSink = keylane_sink::BrokerSink<Sns>;

impl Aws {
    /// The broker of an [`SqsSink`].
    pub fn sqs(self) -> Sqs {
        Sqs::new(self)
    }

    /// The broker of an [`SnsSink`].
    pub fn sns(self) -> Sns {
        Sns::new(self)
    }
}

/// Compiles the code in the manual.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/aws.md")]
pub struct Page;
