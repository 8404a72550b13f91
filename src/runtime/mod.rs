//! Starts, supervises and stops the workers of an outbox.

pub(crate) mod audit;
pub(crate) mod claiming;
mod ejection;
pub(crate) mod membership;
mod monitor;
pub(crate) mod partitioned;
pub(crate) mod parts;
pub(crate) mod readiness;
pub(crate) mod reconnect;
pub(crate) mod running;
pub(crate) mod schedules;
mod ticker;
