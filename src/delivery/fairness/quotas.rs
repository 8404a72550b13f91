//! What each tenant holds of memory for each handler, and what a round of the lookahead may add to that.

use std::collections::{HashMap, HashSet};

use foldhash::fast::RandomState;

use crate::{
    model::record::RecordId,
    rules::fairness::tenants::{Quota, Tenant, may_hold_more},
};

/// Tenants compete for memory if one is refused while the others hold memory divided by this number.
const COMPETING_PART: usize = 8;

/// One tenant of the handler with this number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HandlerTenant {
    pub(crate) handler: usize,
    pub(crate) tenant: Tenant,
}

/// Some records, and their places in memory.
#[derive(Clone, Copy, Default)]
pub(crate) struct Holding {
    pub(crate) records: usize,
    pub(crate) places: usize,
}

/// The places of one tenant. Picked records count as queued.
#[derive(Clone, Copy, Default)]
struct TenantPlaces {
    queued: usize,
    /// Queued or in runs.
    held: usize,
}

/// The records of one handler.
#[derive(Clone, Copy, Default)]
struct HandlerTotal {
    /// The tenants with queued records.
    tenants: usize,
    held: Holding,
}

/// The accounts of one round.
#[derive(Default)]
pub(crate) struct Quotas {
    /// The places of the whole memory, and those that are free.
    memory: usize,
    free: usize,
    /// The numbers of the handlers that cannot start what they have. Only their queues have a quota of their own.
    saturated: Vec<usize>,
    tenants: HashMap<HandlerTenant, TenantPlaces, RandomState>,
    handlers: HashMap<usize, HandlerTotal, RandomState>,
    /// Two passes of a round can list the same record.
    picked: HashSet<RecordId, RandomState>,
    /// Whether a tenant may hold only half of memory. Otherwise the first to be refilled could take nearly all.
    is_halved: bool,
    is_contended: bool,
}

impl Quotas {
    pub(crate) fn new(memory: usize, free: usize, saturated: Vec<usize>) -> Self {
        Self { memory, free, saturated, ..Self::default() }
    }

    /// Sets whether earlier rounds have found that tenants compete for memory.
    pub(crate) fn halve(&mut self, is_contended: bool) {
        self.is_halved = is_contended;
    }

    pub(crate) fn count_queued(&mut self, of: HandlerTenant, queued: Holding) {
        let own = self.tenants.entry(of).or_default();
        self.handlers.entry(of.handler).or_default().tenants += usize::from(own.queued == 0);
        own.queued += queued.places;
        self.count_held(of, queued);
    }

    /// Counts records that need no further call to start.
    pub(crate) fn count_held(&mut self, of: HandlerTenant, held: Holding) {
        self.tenants.entry(of).or_default().held += held.places;
        let total = &mut self.handlers.entry(of.handler).or_default().held;
        total.records += held.records;
        total.places += held.places;
    }

    /// Counts a listed record if its tenant's quota allows it. Returns whether it does.
    pub(crate) fn pick(&mut self, of: HandlerTenant, id: RecordId) -> bool {
        let (own, total) = (self.places(of), self.total(of.handler).held);
        if self.quota(of.handler).is_some_and(|quota| !quota.allows(own.queued)) {
            return self.picked.contains(&id);
        }
        if !self.has_room(own, self.free) {
            self.is_contended |= (total.places - own.held) * COMPETING_PART >= self.memory;
            return self.picked.contains(&id);
        }
        if self.picked.insert(id) {
            // A listing has no payloads, so the record is taken to be as large as the others of its handler.
            let places = (total.places / total.records.max(1)).max(1);
            self.count_queued(of, Holding { records: 1, places });
            self.free = self.free.saturating_sub(places);
        }
        true
    }

    /// Whether a tenant has been refused for lack of memory that other tenants hold.
    pub(crate) fn is_contended(&self) -> bool {
        self.is_contended
    }

    pub(crate) fn is_half_free(&self, of: HandlerTenant) -> bool {
        let own = self.places(of);
        self.quota(of.handler).is_none_or(|quota| quota.is_half_free(own.queued))
            && self.has_room(own, self.free / 2)
    }

    fn has_room(&self, own: TenantPlaces, free: usize) -> bool {
        may_hold_more(own.held, free) && !(self.is_halved && own.held * 2 >= self.memory)
    }

    fn places(&self, of: HandlerTenant) -> TenantPlaces {
        self.tenants.get(&of).copied().unwrap_or_default()
    }

    fn total(&self, handler: usize) -> HandlerTotal {
        self.handlers.get(&handler).copied().unwrap_or_default()
    }

    fn quota(&self, handler: usize) -> Option<Quota> {
        let quota = || Quota { memory: self.memory, free: self.free, tenants: self.total(handler).tenants };
        self.saturated.contains(&handler).then(quota)
    }
}
