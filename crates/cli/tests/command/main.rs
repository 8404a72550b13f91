//! The `keylane` command as a user runs it, on real databases.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod api_roles;
#[cfg(feature = "bench")]
mod bench;
#[cfg(feature = "bench")]
mod bench_output;
mod busy_tables;
mod careful;
mod certify;
#[cfg(feature = "bench")]
mod conditions;
mod copies;
#[cfg(feature = "dashboard")]
mod dashboard;
mod deploy;
mod discard;
mod doctor;
mod finding;
#[cfg(feature = "bench")]
mod goals;
mod history;
mod hosts;
#[cfg(feature = "bench")]
mod instances;
mod keylane;
mod locks;
#[cfg(feature = "bench")]
mod measurements;
mod operate;
mod preview;
mod relay;
mod repair;
mod scene;
mod schedules;
mod schema;
mod scripts;
mod server;
mod settings;
mod setups;
mod streams;
mod suggestions;
#[cfg(feature = "tls")]
mod tls;
mod trouble;
mod types;
mod unhandled;
mod waiting;
