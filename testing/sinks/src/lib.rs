//! Destinations on real brokers for the tests of sinks. They are created and read by third-party clients.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs, async_fn_in_trait)]

pub mod aws;
mod destination;
mod gate;
pub mod kafka;
pub mod nats;
pub mod rabbitmq;
pub mod rocketmq;
mod server;
pub mod webhook;
mod worker;

pub use destination::{Destination, Gated, Stored, TIMEOUT, assert_complete, first_occurrences, handler};
pub use gate::{Gate, POISON, UNLUCKY};
pub use server::{exclusive, shared, variable};
pub use worker::{TRACE_ID, Worker, numbered};
