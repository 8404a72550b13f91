//! Where the lookahead has left each tenant that had its quota. A second backlog would otherwise get only one quota per sweep.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
};

use crate::{delivery::fairness::quotas::HandlerTenant, model::record::RecordId};

/// The most tenants that are remembered. Further ones wait for a sweep.
const MOST_TENANTS: usize = 4_096;

#[derive(Default)]
pub(super) struct Refusals {
    /// The first record that each tenant was refused.
    firsts: BTreeMap<HandlerTenant, RecordId>,
    /// The tenant that has resumed last. They take turns.
    last: HandlerTenant,
}

impl Refusals {
    pub(super) fn note(&mut self, of: HandlerTenant, id: RecordId) {
        if let Some(first) = self.firsts.get_mut(&of) {
            *first = id.min(*first);
        } else if self.firsts.len() < MOST_TENANTS {
            self.firsts.insert(of, id);
        }
    }

    /// Takes the first refused record of the next tenant that wants more.
    pub(super) fn take_next(&mut self, wants_more: impl Fn(HandlerTenant) -> bool) -> Option<RecordId> {
        let (later, earlier) =
            (self.firsts.range((Excluded(self.last), Unbounded)), self.firsts.range(..=self.last));
        self.last = later.chain(earlier).map(|(of, _)| *of).find(|of| wants_more(*of))?;
        self.firsts.remove(&self.last)
    }

    /// The records between these ids are about to be judged again, so one page serves all tenants that it covers.
    pub(super) fn forget(&mut self, after: RecordId, up_to: RecordId) {
        self.firsts.retain(|_, first| *first <= after || *first > up_to);
    }
}
