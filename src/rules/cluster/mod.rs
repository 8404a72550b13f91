//! Who owns a partition.

pub mod assignment;
pub(crate) mod handover;
pub mod lease;
pub mod liveness;
pub mod takeover;
