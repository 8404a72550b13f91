//! The `keylane` command as a user runs it, on real databases.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod bench;
mod certify;
mod conditions;
#[cfg(feature = "dashboard")]
mod dashboard;
mod deploy;
mod doctor;
mod goals;
mod hosts;
mod instances;
mod keylane;
mod measurements;
mod operate;
mod relay;
mod repair;
mod schema;
mod server;
mod settings;
#[cfg(feature = "tls")]
mod tls;
mod waiting;
