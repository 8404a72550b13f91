//! What the planner needs to know of a completed fetch.

use super::query::FetchResult;
use crate::{partition::PartitionSet, store::Handlers};

/// The facts of an answered fetch, without its records.
pub(in crate::delivery) struct Answer {
    pub(super) partitions: PartitionSet,
    pub(super) handlers: Handlers,
    pub(super) part: bool,
    pub(super) brought: usize,
    pub(super) new: bool,
    pub(super) more: bool,
    pub(super) more_due: bool,
    pub(super) asked: bool,
    pub(super) version: Option<i64>,
}

impl Answer {
    /// Whether the fetch has brought all that some partitions have, fetched by themselves.
    pub(in crate::delivery) fn is_all_of_a_part(&self) -> bool {
        self.part && !self.more && self.handlers == Handlers::Every
    }
}

impl From<&FetchResult> for Answer {
    fn from(result: &FetchResult) -> Self {
        let FetchResult { request, records, new, more, more_due, .. } = result;
        Self {
            partitions: request.partitions(),
            handlers: request.handlers.clone(),
            part: request.part,
            brought: records.len(),
            new: *new,
            more: *more,
            more_due: *more_due,
            asked: request.asked,
            version: request.version,
        }
    }
}
