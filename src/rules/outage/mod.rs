//! Tells an outage of a handler's target from a bad record. Both look like a failed call, but only a bad record should use up its retries.
//!
//! Suppose that a mail server is down, and its handler has a circuit breaker. Calls fail for ten distinct keys with no success in
//! between, so the *circuit* opens (`Circuit::failed`). The records stay in the table, single *probes* test the server, and the first
//! success closes the circuit. None of those records fails, because nothing shows that the server worked between their attempts.
//! A mail with a bad address fails while others are served. That is *evidence* (`evidence.rs`), so its failures count.
//!
//! `TargetHealth::judge` in `verdict.rs` combines both into the verdict on a failure. Without a breaker there is no circuit, and every
//! failure counts, unless its error says that the target is unavailable. After `max_unavailable`, all failures count.
//!
//! The rules have four aims, and the earlier one wins a conflict: no sound record fails on a guess; delivery resumes promptly; a
//! target that is down gets few calls; a bad record ends. `testing/simulation/tests/days` shows what a change does to each.
//!
//! | Other layer | Decides |
//! | --- | --- |
//! | `delivery/execute/failure.rs` | what is written after the verdict |
//! | `delivery/outage/` | which records are fetched while a circuit is open, and which of them probe |
//! | `state/outage.rs` | when the alarm is raised and ends |
//! | `crates/sink/src/pool.rs` | that one batch at a time reconnects to a broker |
//! | `crates/sink-webhook/src/pauses.rs` | that a pause which a URL has requested is kept |

pub(crate) mod circuit;
pub(crate) mod evidence;
pub mod settings;
pub(crate) mod verdict;
