//! Ejection.

pub(crate) mod decision;
pub(crate) mod streak;
