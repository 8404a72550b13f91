//! Settle: writes outcomes until they are durable.

mod queue;
mod settler;
mod unwritable;

pub(super) use queue::SettleQueue;
pub(super) use settler::{Evicted, SettleResult, Settler};
