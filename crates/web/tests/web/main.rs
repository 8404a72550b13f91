//! The guards, on a real Redis (that of `dev/services`, or a process of a test's own that it kills) and on the four
//! databases.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod callers;
mod connections;
mod envelopes;
mod exported;
mod failures;
mod forms;
mod keys;
mod limits;
mod once;
mod outages;
mod poolers;
mod pools;
mod processes;
mod recovery;
mod sentinel;
mod sentinel_votes;
mod stage;
mod streams;
mod tables;
mod traces;

use keylane_testkit::{log, tables as target};
mod stack;
