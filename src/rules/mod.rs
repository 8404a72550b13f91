//! The rules: every decision of Keylane, as functions of their arguments.
//!
//! No `async`, no clock, no randomness, no IO in this folder (`tests/tidy` checks it). A time is an
//! argument: a [`Duration`](std::time::Duration) on some monotonic clock. Chance is an argument: a number in
//! `0..1`. The state of the cluster is a view. The same functions run in production, in simulations and in
//! property tests.
//!
//! This module is public for the tests and the companion crates, and hidden from the reference. Version numbers cover
//! only what the root and `handler` re-export: all other items change with any release.
//!
//! | Rule | Decides |
//! | --- | --- |
//! | [`cluster`] | who owns each partition, and for how long an instance may trust that |
//! | [`fetch`] | the id at which a fetch starts |
//! | [`pacing`] | how many records to fetch, and when to fetch again |
//! | [`claim`] | what to claim next in claimed mode, and when to renew |
//! | [`fairness`] | how many calls and how much memory a handler or tenant may have |
//! | [`rate`] | when a handler with a rate limit may be called again |
//! | [`outage`] | whether a failure counts, and when a circuit opens |
//! | [`retry`] | whether and when a record is tried again after a failure that counts |
//! | [`lifecycle`] | the next step after an attempt, and what is written |
//! | `missing` | what happens to a record whose handler or type the build lacks |
//! | `ejection` | when a replica that cannot deliver leaves the cluster |
//! | [`crashes`] | how crashes of a partition's owners count against a record |
//! | `batch_limit` | how many items a write takes after a timeout |
//! | [`periodic`] | when a periodic event ticks |
//! | `debounce` | when a debounced event is due |

pub(crate) mod batch_limit;
pub mod claim;
pub mod cluster;
pub mod crashes;
pub(crate) mod debounce;
pub(crate) mod ejection;
pub mod fairness;
pub mod fetch;
pub mod lifecycle;
pub(crate) mod missing;
pub mod outage;
pub mod pacing;
pub mod periodic;
pub mod rate;
pub mod retry;
