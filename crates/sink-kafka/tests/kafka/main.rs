//! The sink on a real broker: order, refusals, a broker that goes away and comes back.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod broker;
mod dead_letters;
mod headers;
mod limits;
mod ordering;
mod outages;
mod producer;
mod refusals;
#[cfg(feature = "ssl")]
mod secure;
mod stage;
mod tombstones;

use keylane_testkit::kafka::{away, clients, relay, topics};
