//! An outbox under test, on each of the five stores.

pub mod ledger;
pub mod recorder;
pub mod stage;
pub mod target;
pub mod user;
