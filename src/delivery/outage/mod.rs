//! Handlers that are not called, because their target is down or an operator has paused them.

mod circuits;
mod paused;
mod probe;

pub(super) use circuits::{Circuits, Review, attempt_of, identity};
pub(super) use paused::Paused;
pub(super) use probe::Search;
