//! Applies the [rules of fairness](crate::rules::fairness) to the runs and records in memory.

pub(super) mod quotas;
pub(super) mod shares;
