//! What each tenant has waiting for each handler, and what a round of the lookahead may add to that.

use std::collections::{HashMap, HashSet};

use foldhash::fast::RandomState;

use crate::{
    model::record::RecordId,
    rules::tenants::{Quota, Tenant},
};

/// One tenant of the handler with this number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct HandlerTenant {
    pub(super) handler: usize,
    pub(super) tenant: Tenant,
}

/// The queued records of one handler.
#[derive(Clone, Copy, Default)]
struct Queued {
    tenants: usize,
    records: usize,
    places: usize,
}

/// The accounts of one round. Without tenants it stays empty, and allows nothing.
#[derive(Default)]
pub(super) struct Quotas {
    /// The places of the whole memory, and those that are free.
    memory: usize,
    free: usize,
    /// The places of the queued and the picked records.
    places: HashMap<HandlerTenant, usize, RandomState>,
    handlers: HashMap<usize, Queued, RandomState>,
    /// Two passes of a round can list the same record.
    picked: HashSet<RecordId, RandomState>,
}

impl Quotas {
    pub(super) fn new(memory: usize, free: usize) -> Self {
        Self { memory, free, ..Self::default() }
    }

    /// Counts records that are queued in memory.
    pub(super) fn count(&mut self, of: HandlerTenant, records: usize, places: usize) {
        let (own, handler) =
            (self.places.entry(of).or_default(), self.handlers.entry(of.handler).or_default());
        handler.tenants += usize::from(*own == 0);
        handler.records += records;
        handler.places += places;
        *own += places;
    }

    /// Counts a listed record if its tenant's quota allows it. Returns whether it does.
    pub(super) fn pick(&mut self, of: HandlerTenant, id: RecordId) -> bool {
        if !self.quota(of.handler).allows(self.waiting(of)) {
            return self.picked.contains(&id);
        }
        if self.picked.insert(id) {
            // A listing has no payloads, so the record is taken to be as large as the others of its handler.
            let Queued { records, places, .. } = self.queued(of.handler);
            let places = (places / records.max(1)).max(1);
            self.count(of, 1, places);
            self.free = self.free.saturating_sub(places);
        }
        true
    }

    pub(super) fn is_half_free(&self, of: HandlerTenant) -> bool {
        self.quota(of.handler).is_half_free(self.waiting(of))
    }

    fn waiting(&self, of: HandlerTenant) -> usize {
        self.places.get(&of).copied().unwrap_or(0)
    }

    fn queued(&self, handler: usize) -> Queued {
        self.handlers.get(&handler).copied().unwrap_or_default()
    }

    fn quota(&self, handler: usize) -> Quota {
        Quota { memory: self.memory, free: self.free, tenants: self.queued(handler).tenants }
    }
}
