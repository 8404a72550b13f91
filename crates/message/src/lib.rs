//! The messages that the sinks of Keylane send and consumers read.
//!
//! A [`Route`] is a pure function from a record to a [`Message`]: target, key, headers and body, in one of
//! five [forms](Form). [`Received::read`] reads a message again.
//!
//! ```
//! use keylane_message::{Binding, Event, Form, Received};
//!
//! let event = Event::new("0198f5f0-1c7e-7000-8000-000000000001", "order.placed", "order-42", b"{\"id\":42}");
//! let (headers, body) = event.write(Form::CloudEventsJson, Binding::Kafka);
//!
//! let headers = headers.iter().map(|(name, value)| (&**name, value.as_bytes()));
//! let received = Received::read(headers, None, &body)?;
//! assert_eq!(received.event_id.as_deref(), Some(&*event.id));
//! assert_eq!(&*received.payload, b"{\"id\":42}");
//! # Ok::<(), keylane_message::ReadError>(())
//! ```
//!
//! Routes come from code ([`Route`]) or from a file ([`RouteConfig`], with [templates](Template)).
//! `docs/messages.md` in the repository shows the forms with their headers and bodies.

mod address;
mod breaker;
mod cause;
mod config;
mod dead_letters;
mod duration;
mod echo;
mod escape;
mod event;
mod form;
mod read;
mod route;
mod routes;
mod secret;
mod sink;
mod statuses;
mod template;
mod topic;
mod url;
mod version;
mod write;

#[doc(hidden)]
pub use address::has_credentials;
#[doc(hidden)]
pub use breaker::deserialize as breaker_choice;
pub use cause::Cause;
pub use config::{RouteConfig, RouteError, RouteProblem};
pub use dead_letters::RoutedSink;
#[doc(hidden)]
pub use duration::{duration, optional_duration};
#[doc(hidden)]
pub use echo::mask_request;
pub use event::Event;
pub use form::{Binding, Form};
pub use read::{PACKED_HEADERS, ReadError, Received, TraceContext};
pub use route::{Message, Route, body::BodyVersion};
pub use routes::{NoMessage, Routes, Selected};
#[doc(hidden)]
pub use secret::secret_table;
pub use sink::{Routed, Routing, Sink, route};
pub use template::{Template, TemplateError};
pub use topic::is_topic_name;
#[doc(hidden)]
pub use version::version_of;
pub use write::MessageHeaders;
#[doc(hidden)]
pub use write::is_json;

/// Compiles the code in the manual.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/messages.md")]
pub struct Page;
