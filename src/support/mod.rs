//! Clocks, wake-ups and other building blocks that know nothing about outboxes.

pub(crate) mod availability;
pub(crate) mod clock;
pub(crate) mod commit_wake;
pub(crate) mod duration;
pub(crate) mod naming;
pub(crate) mod report;
pub(crate) mod setters;
pub(crate) mod supervised;
pub(crate) mod ticker;
pub(crate) mod unwind;
pub(crate) mod wake;
