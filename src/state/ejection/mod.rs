//! What an instance knows for its [ejection](crate::rules::ejection): its current troubles, and its last ejection.

pub(crate) mod last;
pub(crate) mod troubles;
