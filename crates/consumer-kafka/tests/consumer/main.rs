//! The consumer on a real broker: order, poison, rebalances, consumers killed in between.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

#[cfg(feature = "ssl")]
mod acls;
mod backoff;
mod bounds;
mod breaker;
mod broker;
mod chain;
mod claimed;
mod crashes;
mod database;
mod declared;
mod foreign;
mod forgetful;
mod lag;
mod letters;
mod offsets;
mod ordering;
#[cfg(all(feature = "metrics", feature = "otel"))]
mod otlp;
mod outages;
mod poison;
mod protocols;
mod proxy;
mod rebalance;
#[cfg(target_os = "linux")]
mod recovery;
mod redelivery;
mod redis;
mod replay;
mod routing;
mod scene;
#[cfg(feature = "ssl")]
mod secure;
mod settings;
mod stage;
mod stalls;
mod static_members;
mod subscribers;
mod supervision;
mod traced;
mod unreachable;
mod versions;
mod waiting;
mod without_broker;

use keylane_testkit::{
    kafka::{away, clients, leaders, relay},
    log,
};
