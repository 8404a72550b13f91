//! A transactional outbox: write your business row and its event in one transaction; Keylane delivers
//! the event to your handler, **at least once** and **in order per key**, from a cluster of replicas
//! that share nothing but your database. All handlers of a key
//! [share one order](handler::DEFAULT_GROUP), unless they say otherwise.
//!
//! # Five minutes
//!
//! 1. Name an event: its type, which never changes, and the key that orders it.
//! 2. Write a handler. It may be called again for the same event, with the same [`Delivery::event_id`].
//! 3. Build an [`Outbox`] on your sqlx pool, [`migrate`](Outbox::migrate) once, [`start`](Outbox::start)
//!    the workers.
//! 4. [`schedule`](Outbox::schedule) in your own transaction, and [`wake`](Outbox::wake) after the
//!    commit, or let [`transact`](Outbox::transact) do both.
//! 5. [`shutdown`](Running::shutdown) hands the partitions over to the other replicas.
//!
//! ```
//! use keylane::{Delivery, Outbox, OutboxEvent, State, handlers, outbox_handler};
//! use serde::{Deserialize, Serialize};
//! # use keylane::memory::MemoryPool;
//!
//! #[derive(Serialize, Deserialize, OutboxEvent)]
//! #[outbox(record_type = "order.placed", key = "order-{id}")]
//! struct OrderPlaced {
//!     id: u64,
//! }
//!
//! #[outbox_handler(id = "mailer", timeout = "10s")]
//! async fn send_mail(
//!     event: OrderPlaced,
//!     delivery: &Delivery,
//!     State(sent): State<tokio::sync::mpsc::UnboundedSender<String>>,
//! ) -> Result<(), std::io::Error> {
//!     let _ = sent.send(format!("order {} in attempt {}", event.id, delivery.attempt));
//!     Ok(())
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let pool = MemoryPool::new(); // or a PgPool, MySqlPool, SqlitePool
//! let (sent, mut mails) = tokio::sync::mpsc::unbounded_channel::<String>();
//! let outbox = Outbox::builder(pool)
//!     .state(sent)
//!     .handlers(handlers![send_mail])
//!     .build()
//!     .await?;
//! outbox.migrate().await?;
//! let running = outbox.start().await?;
//!
//! outbox
//!     .transact(async |tx| {
//!         // Write your own rows through `tx` here.
//!         outbox.schedule(tx, &OrderPlaced { id: 42 }).await?;
//!         Ok(())
//!     })
//!     .await?;
//!
//! assert_eq!(mails.recv().await.as_deref(), Some("order 42 in attempt 1"));
//! assert!(running.shutdown().await.graceful);
//! # Ok(())
//! # }
//! ```
//!
//! # Where to look
//!
//! | to | see |
//! | --- | --- |
//! | schedule | [`Outbox`], [`ScheduleOptions`], [`RawEvent`]; with SeaORM, Diesel or another client: [`sql`] |
//! | tick on a schedule; merge a burst of changes | [`OutboxBuilder::periodic`]; [`Outbox::debounce`] |
//! | handle | [`handler`]: typed, generic, batch, transactional, fallback |
//! | wrap every call; wait for a key | [`OutboxBuilder::around`]; [`Outbox::settled`] |
//! | configure | [`Config`] and its parts, [`RetryPolicy`] |
//! | operate, repair failed records | [`Outbox::admin`], [`admin`] |
//! | monitor | [`telemetry`]: [`Signal`], [`Observer`]; [`health`]: [`Running::health`] |
//! | encode events in another form than JSON | [`encoding`] |
//! | follow the primary among several hosts | `failover`, with the feature `postgres` or `mysql` |
//! | be generic over the database, classify its errors | [`database`] |
//! | test | [`testing`]; [`memory`]: the same semantics without a server, on a clock that can be paused |
//!
//! # Features
//!
//! | feature | brings |
//! | --- | --- |
//! | `macros` (default) | `#[derive(OutboxEvent)]`, `#[outbox_handler]`, `#[outbox_fallback_handler]` |
//! | `postgres`, `mysql`, `sqlite` | that database, by sqlx; `mysql` is for MariaDB, too |
//! | `cbor`, `message-pack`, `protobuf` | that [codec](encoding) of payloads, beside JSON |
//! | `cron` | cron expressions and time zones for [`Periodic`] |
//! | `metrics` | metrics through the `metrics` facade |
//! | `otel` | W3C trace context through `tracing-opentelemetry` |
//! | `tls-rustls` | TLS by rustls, with the root certificates of the system |
//! | `mysql-rsa` | the password exchange of MySQL 8 on connections without TLS |
//!
//! The command `keylane` is a crate of its own, `keylane-cli`. An application that wants another TLS enables one of
//! sqlx's `tls-*` features itself.
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod admin;
pub mod database;
pub mod encoding;
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub mod failover;
pub mod handler;
pub mod health;
#[doc(hidden)]
pub mod inner;
pub mod memory;
pub mod partition;
#[doc(hidden)]
pub mod rules;
pub mod sql;
pub mod telemetry;
pub mod testing;

#[cfg(all(doctest, feature = "macros", feature = "postgres"))]
mod pages;

mod cluster;
mod config;
mod delivery;
mod model;
mod outbox;
mod runtime;
mod schedule;
mod state;
mod store;
mod support;

pub use admin::SettledError;
pub use cluster::ClusterConfig;
pub use config::{Config, ConfigError, OrderLevel, RetentionConfig, ScheduleConfig};
pub use delivery::DeliveryConfig;
pub use handler::{
    BatchHandler, BatchResults, ClassifiedError, Failure, FallbackHandler, GenericHandler, Handler,
    HandlerCall, HandlerError, RecordTypes, Registration, State, TransactionalHandler,
};
pub use model::name::Name;
pub use model::record::{Delivery, OnFailure, OutboxEvent, Record, RecordId};
pub use outbox::builder::{BuildError, OutboxBuilder};
pub use outbox::{Outbox, TransactionError};
#[doc(inline)]
pub use rules::debounce::Debounce;
#[doc(inline)]
pub use rules::outage::settings::CircuitBreaker;
#[doc(inline)]
pub use rules::periodic::{Periodic, Tick};
#[doc(inline)]
pub use rules::retry::{Backoff, RetryPolicy};
pub use runtime::readiness::StartError;
pub use runtime::running::{Finished, Running, ShutdownReport};
pub use schedule::{RawEvent, ScheduleError, ScheduleOptions, Scheduled};
pub use sqlx;
pub use store::{Completed, DatabaseConfig, Mode, SchemaError, StoreError};
pub use telemetry::{MonitoringConfig, Observer, Signal};
pub use tokio_util;

#[cfg(feature = "macros")]
pub use keylane_macros::{OutboxEvent, outbox_fallback_handler, outbox_handler};

/// The registrations of handlers declared by `#[outbox_handler]` and `#[outbox_fallback_handler]`.
#[macro_export]
macro_rules! handlers {
    ($($handler:path),* $(,)?) => {
        [$(<$handler as $crate::handler::Declare>::declare()),*]
    };
}
