//! Locks on the four databases.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod answers;
mod crashes;
mod crowds;
mod entries;
mod exclusion;
mod failures;
mod handshakes;
mod history;
mod journal;
mod leases;
mod linear;
mod migrations;
mod outages;
mod polling;
mod poolers;
mod pools;
mod process;
mod queueing;
mod register;
mod relay;
mod servers;
mod signals;
mod stage;
mod transactions;

use keylane_testkit::tables as target;
