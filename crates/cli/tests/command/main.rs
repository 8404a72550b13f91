//! The `keylane` command as a user runs it, on real databases.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod api_roles;
mod bench;
mod careful;
mod certify;
mod conditions;
mod copies;
#[cfg(feature = "dashboard")]
mod dashboard;
mod deploy;
mod discard;
mod doctor;
mod finding;
mod goals;
mod history;
mod hosts;
mod instances;
mod keylane;
mod locks;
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
