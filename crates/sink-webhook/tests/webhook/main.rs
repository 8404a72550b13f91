//! The sink against an HTTP server in this process: what arrives, what answers mean, what is refused.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod answers;
mod blame;
mod connections;
mod direct;
mod hosts;
mod lookup;
mod proxy;
mod refusals;
mod requests;
mod routes;
mod server;
mod settings;
mod silent;
mod stage;
mod tenants;
mod tls;
