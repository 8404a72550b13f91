//! The public API of the library, as a user sees it: on PostgreSQL, MariaDB, MySQL, SQLite and in memory,
//! under names such as `guarantees::everywhere::postgres::nothing_overtakes_what_fails_once`.
//!
//! Each folder tests the page of the manual that has its name. To add a case, write it in a module there and list it
//! in the folder's `mod.rs`. A case about one database or none is a `#[tokio::test]` in its module.
//! The servers are those of `dev/services`; their addresses come from the environment.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a case fails by panicking")]

#[macro_use]
mod cases;
#[allow(dead_code, reason = "shared with the benchmarks")]
#[path = "../../crates/bench/src/delay.rs"]
mod delay;

mod claimed;
mod databases;
mod guarantees;
mod handlers;
mod lifecycle;
mod operations;
mod outages;
mod performance;
mod recipes;
mod scheduling;
mod tenants;
mod timing;
mod waiting;

use keylane_testkit::outbox::{ledger, recorder, stage, target, user};
