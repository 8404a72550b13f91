//! Who owns each partition, decided without a leader.
//!
//! Every instance reads the same *view* of members and partitions, computes the same [`assignment`], and carries out its own part.
//! Suppose that B joins A, which owns all 256 partitions. A drains 128 of them and releases them, and B claims those. If A stops
//! sending heartbeats instead, B notices by [`liveness`], evicts it and claims everything. With a session lock, B can do so
//! sooner ([`takeover`]).
//!
//! The invariant is that no two instances start calls in one partition. An instance trusts its [`lease`] for less time than its peers
//! wait before an eviction. The database fences whatever it writes after that.
//!
//! Outages evict nobody. Instances time each other's heartbeat counters on their own clocks. An observer restarts its timers after a
//! gap of half the stale timeout, or 1.5 rebalance intervals if that is longer. A smaller threshold could prevent all evictions, and a
//! larger one would evict healthy peers.
//!
//! The longer of two timeouts counts. An observer reads the reports only when a peer exceeds the observer's own timeout, and
//! remembers them. If a report is unreadable, its own timeouts apply. Honouring a shorter one would make every member read all
//! reports at each join.
//!
//! `cluster/` applies these rules, and `state/ownership.rs` holds the result for delivery.

pub mod assignment;
pub(crate) mod handover;
pub mod lease;
pub mod liveness;
pub mod takeover;
