//! When a replica that cannot deliver gives its partitions to peers that can.
//!
//! Suppose that one of three replicas loses its DNS resolver. Its heartbeats continue, so nobody evicts it, but every call of `charge`
//! fails. Once first attempts have failed for four keys in a row, it is in *trouble* (`streak.rs`). If its peers report for 30 s that
//! they can charge, it leaves the cluster, and rejoins after a backoff (`decision.rs`).
//!
//! The invariant is that a replica ejects only itself, and only beside a peer that has delivered since it failed. An outage that all
//! share therefore moves nothing, and a healthy cluster reads no reports.
//!
//! It judges by first attempts, because the retries of one dead destination can outnumber all other calls, and not by circuits, which
//! are optional. Slow failures end after the rest of their burst, so each delivery excuses one failure whose call began no later. That
//! surplus is halved every 15 s, or a busy past would keep a sick replica. The last 32 attempts cannot replace it, because slow
//! failures fill them.
//!
//! `state/ejection/` collects the failures, and `runtime/ejection.rs` reads the peers' reports and leaves.
//! `docs/internals/design.md` lists the exact rules and their known weaknesses.

pub(crate) mod decision;
pub(crate) mod streak;
