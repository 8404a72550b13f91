//! Handlers that are not called, because their [circuit is open](crate::rules::outage) or an operator has paused them.
//!
//! Suppose that a mailer's circuit opens with a million records waiting. Writing each as delayed would cost a write per key, twice.
//! So an open circuit is a pause of one instance: fetches leave the handler's records out (`paused.rs`), except for a probe
//! (`probe.rs`). In a group, that would let the other members overtake them. There the member is fetched but not called, and the
//! lookahead finds the other keys. The invariant is that neither a pause nor a probe changes the order of a key.
//!
//! Circuits (`circuits.rs`) are not stored, because instances can differ in what they reach. The ramp after a recovery depends on time
//! alone: one that waited for successes would stay at one call behind a single record that times out.
//!
//! A circuit knows only what its own process has seen. Old failures in the table do not show that the target has been down ever since,
//! so dating a circuit by them would fail records that were only queued. Nor does one overdue record lift a young circuit, since it may
//! just be bad. The price is that frequent deploys leave the backlog of a dead target to the probes.

mod circuits;
mod paused;
mod probe;

pub(super) use circuits::{Circuits, Review, attempt_of, identity};
pub(super) use paused::Paused;
pub(super) use probe::Search;
