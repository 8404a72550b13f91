//! The inbox on the four databases.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod batches;
mod causes;
mod claims;
mod crashes;
mod duplicates;
mod failures;
mod migrations;
mod poolers;
mod pools;
mod redis;
mod retention;
mod retries;
mod sources;
mod stage;

use keylane_testkit::tables as target;
