//! The dispatcher's part in a lookahead: it decides from the state of the lanes where to look, and what to pick.

use tokio::time::Instant;

use super::{Dispatcher, Outside};
use crate::{
    delivery::{
        fairness::quotas::HandlerTenant,
        fetch::{Blocked, FetchBudget, FetchRequest, Need},
        lanes::{LaneLoad, Lanes},
    },
    handler::Entry,
    model::{name::Name, record::Lane},
    partition::PartitionSet,
    store::{Handlers, Listed},
};

/// Full memory hides records only if slow lanes hold at least the records in memory divided by this number. Otherwise
/// it is waiting for the database, and reading ahead would only add to that.
const SLOW_PART: usize = 4;

impl Dispatcher {
    /// The fetch of the next round, if one is due, and the stored ids whose due records it leaves out.
    pub(super) fn next_round(&mut self, now: Instant) -> Option<(FetchRequest, Vec<Name>)> {
        let in_memory = self.lanes.in_memory();
        self.planner.leave_room(self.lookahead.is_contended(now));
        let blocked = self.planner.blocked(in_memory, |number| self.lanes.of_handler(number), now);
        if !self.lookahead.is_due(blocked.is_some(), now) {
            return None;
        }
        let blocked = blocked.filter(|blocked| blocked.limit > 0)?;
        // The lanes that are still ready afterwards are those whose handlers cannot start them.
        self.start_runs();
        let load = self.lanes.load(self.outside.context.clock().now());
        let (partitions, handlers) = self.hidden(&blocked, &load)?;
        let Outside { registry, context, .. } = &self.outside;
        let (lanes, paused) = (&self.lanes, &self.paused);
        let need = |(id, stored): &Listed| {
            if lanes.is_in_memory(*id) {
                return Need::InMemory;
            }
            let entry = registry.entry_of(&stored.handler).filter(|entry| paused.is_called(entry));
            match entry {
                Some(entry) if partitions.contains(stored.partition) => need_of(stored, entry, lanes, &load),
                _ => Need::Later,
            }
        };
        let quotas = lanes.quotas(blocked.free, &load);
        let round = self.lookahead.begin(partitions, blocked.limit, &registry.groups, need, quotas, now)?;
        // Due records are read without regard to quotas, so one tenant's retries would fill the lookahead's memory.
        let is_at_a_limit =
            |number| load.saturated.contains(&number) || self.lookahead.is_refusing(number, now);
        let busy = registry.entries().filter(|entry| is_at_a_limit(entry.number) || !paused.is_called(entry));
        let not_due = busy.flat_map(|entry| entry.stored_ids()).map(Name::from).collect();
        let budget = FetchBudget { partitions, handlers, limit: blocked.limit };
        Some((self.planner.begin_round(round, budget, self.lanes.begin_fetch(), context), not_due))
    }

    /// The partitions and groups that other fetches do not get through, and in which some handler could take more.
    fn hidden(&self, blocked: &Blocked, load: &LaneLoad) -> Option<(PartitionSet, Handlers)> {
        let Outside { registry, context, .. } = &self.outside;
        let is_full = blocked.is_full && load.slow * SLOW_PART >= self.lanes.in_memory().records;
        let is_hot = |entry: &Entry| {
            blocked.hot_handlers.iter().any(|first| *registry.groups.lane_name(first) == entry.lane)
        };
        // A handler that one tenant has saturated still takes the records of the others.
        let takes_more =
            |entry: &Entry| self.lanes.tenants().is_set() || !load.saturated.contains(&entry.number);
        let open = registry.entries().filter(|entry| takes_more(entry) && self.paused.is_called(entry));
        let open = Vec::from_iter(open.filter(|entry| is_full || !blocked.hot.is_empty() || is_hot(entry)));
        let owned = context.ownership().owned();
        let everywhere = is_full || open.iter().any(|entry| is_hot(entry));
        let partitions = if everywhere { owned } else { owned.without(owned.without(blocked.hot)) };
        let handlers = Handlers::AnyOf(open.iter().map(|entry| entry.id.as_str().into()).collect());
        (load.slow > 0 && !open.is_empty() && !partitions.is_empty()).then_some((partitions, handlers))
    }
}

/// Whether a handler that is being called has use for a record of this lane.
fn need_of(stored: &Lane, entry: &Entry, lanes: &Lanes, load: &LaneLoad) -> Need {
    let would_wait = match load.saturated.contains(&entry.number) {
        true => !lanes.tenants().is_set() || lanes.is_unwritable(stored),
        false => lanes.has_enough(stored, load),
    };
    if would_wait {
        return Need::Later;
    }
    if !lanes.tenants().is_set() {
        return Need::Now;
    }
    Need::ByQuota(HandlerTenant { handler: entry.number, tenant: lanes.tenants().tenant_of(&stored.key) })
}
