//! Delivery: records come from the database, go through four stages, and their outcomes go back.
//!
//! ```text
//!             ┌─────────────── dispatcher: events in, commands out ───────────────┐
//!             │                                                                   │
//!   database ─┴▶ fetch ──records──▶ lanes ──runs──▶ execute ──outcomes──▶ lanes ──┴─writes──▶ settle ─▶ database
//! ```
//!
//! Each stage owns its state, its fields are private, and no stage knows another. Only the [`dispatcher`]
//! knows all four: it runs their tasks and passes on what they hand over ([`work`], [`outcome`]).
//!
//! * **fetch** decides when to read from the database, which partitions and how many records (`planner`),
//!   reads (`query`), and shares memory (`budget`). A fetch usually reads the pending records from the
//!   [low watermark](crate::rules::fetch) on, in id order, without those in memory.
//! * **lanes** keep each key in order. A record is admitted to its lane, waits for its run, and stays in memory until
//!   its outcome is durable. If the lanes need another stage, they add an *effect* (`effects`).
//! * **execute** runs the runs in tasks and calls the user's code, in one place (`call`). If a call fails, `failure`
//!   decides what follows. Each run ends with a report of the outcome of each of its records.
//! * **settle** writes outcomes in batches, each under the instance's fence row, and leaves no reply in doubt.
//!
//! In claimed mode the [`claimer`] takes the place of the dispatcher. It knows **execute** and one other stage:
//!
//! * **claims** decides what to claim and when to renew, keeps the claimed records by handler, and collects their
//!   outcomes. Its `writer` writes them.
//!
//! | Word | Meaning |
//! | --- | --- |
//! | lane | the queue of one key for one group, or for one independent handler |
//! | run | the records of a lane that one task handles, one call after another or as a batch |
//! | permit | goes with a record from its fetch until its outcome is durable. A partition is handed over once it has none |
//! | stop | a blocked lane, and the record that blocks it: a row of `outbox_lane` |
//! | hold | to move a later record of a stopped lane out of the pending set, so that no fetch reads it twice |
//! | release | to make the held records of a lane pending again, in steps if they are many |
//! | parked | a stopped lane with no record in memory |
//! | stale | the rows of a lane that has changed since their fetch began. They are dropped |
//! | missed | a record that was fetched but not admitted, or was requeued. The next fetch starts at its partition's head |
//! | hot | a partition or handler that fills more than its share of memory. It is fetched by itself |
//! | unwritable | a lane with a write that the database rejects, or whose row is locked. It starts no call |
//! | lost | a record whose call has an unknown end. It is fetched again |

use std::time::Duration;

mod absences;
mod accounts;
mod background;
mod claimer;
mod claims;
mod config;
mod dispatcher;
mod execute;
mod fairness;
mod fetch;
#[cfg(test)]
mod fixtures;
mod jitter;
mod lanes;
mod lock_probe;
mod outage;
mod outcome;
pub(crate) mod refresh;
mod reservations;
mod resolve;
mod scope;
mod settle;
mod shared_rates;
mod signals;
mod timers;
mod work;
mod writes;

pub(crate) use claimer::{Claimer, ClaimerSetup};
pub use config::DeliveryConfig;
pub(crate) use dispatcher::{Dispatcher, Ended, Setup};
pub(crate) use jitter::jitter_sample;

/// The pause after a database call that failed.
const ERROR_PAUSE: Duration = Duration::from_millis(200);
