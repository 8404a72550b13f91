//! Claims: the records of claimed mode in memory, what to claim next, and the outcomes that wait for a write.
//!
//! There is no order, so there are no lanes: each record waits in the queue of its handler, with the token of
//! its claim as its generation.

mod locked;
mod outcomes;
mod pace;
mod queues;
mod renewal;
mod stage;
mod suspects;
mod wants;
mod writer;

pub(super) use locked::LockedOutcomes;
pub(super) use renewal::{Renewal, renew};
pub(super) use stage::Claims;
pub(super) use wants::Wanted;
pub(super) use writer::{WriteResult, Writer};
