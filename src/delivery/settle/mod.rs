//! Settle: writes outcomes until they are durable.

mod deferred;
mod queue;
mod settler;

pub(super) use queue::SettleQueue;
pub(super) use settler::{Evicted, SettleResult, Settler};
