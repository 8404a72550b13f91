//! The ready lanes of one handler, in the order in which they run.
//!
//! Without tenants, that is the order in which they became ready. With tenants, the one with the fewest running lanes is
//! next, and equals take turns. That shares time rather than records, so slow calls and long runs earn a tenant nothing.

use std::collections::{HashMap, VecDeque};

use crate::{
    delivery::{fairness::quotas::Holding, work::LaneId},
    rules::fairness::tenants::{HandlerCalls, Tenant},
};

pub(super) struct HandlerQueue {
    is_by_tenant: bool,
    /// The lanes that run before any tenant's turn: probes, or all lanes if there are no tenants.
    ahead: VecDeque<LaneId>,
    /// The tenants with waiting or running lanes.
    tenants: HashMap<Tenant, TenantLanes, foldhash::fast::RandomState>,
    /// The tenants with waiting lanes, sorted by rank. It changes at the front, or among the few running tenants at the back,
    /// which costs less than a tree.
    order: VecDeque<(Rank, Tenant)>,
    /// The last turn that was given out.
    turn: u64,
}

#[derive(Default)]
struct TenantLanes {
    waiting: VecDeque<LaneId>,
    rank: Rank,
    /// The records of its runs that have not been reported.
    in_runs: Holding,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    running: usize,
    /// Renewed whenever a run of the tenant begins or ends, which puts it behind its equals.
    turn: u64,
}

impl HandlerQueue {
    pub(super) fn new(is_by_tenant: bool) -> Self {
        let (ahead, tenants, order) = Default::default();
        Self { is_by_tenant, ahead, tenants, order, turn: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ahead.is_empty() && self.order.is_empty()
    }

    pub(super) fn push(&mut self, lane: LaneId, tenant: Tenant) {
        if self.is_by_tenant {
            self.change(tenant, |lanes| lanes.waiting.push_back(lane));
        } else {
            self.ahead.push_back(lane);
        }
    }

    /// Lets a lane run before all others.
    pub(super) fn lead_with(&mut self, lane: LaneId, tenant: Tenant) {
        self.remove(lane, tenant);
        self.ahead.push_front(lane);
    }

    pub(super) fn remove(&mut self, lane: LaneId, tenant: Tenant) {
        self.ahead.retain(|other| *other != lane);
        if self.is_by_tenant {
            self.change(tenant, |lanes| lanes.waiting.retain(|other| *other != lane));
        }
    }

    /// The lanes, tenant by tenant.
    pub(super) fn iter(&self) -> impl Iterator<Item = LaneId> {
        let tenants = self.order.iter().filter_map(|(_, tenant)| self.tenants.get(tenant));
        self.ahead.iter().chain(tenants.flat_map(|lanes| &lanes.waiting)).copied()
    }

    /// The lane that may run next. With `reserve`, named tenants leave some of those calls free.
    pub(super) fn first(&self, reserve: Option<HandlerCalls>) -> Option<LaneId> {
        let of_tenant = || self.tenants.get(&self.next_tenant(reserve)?)?.waiting.front();
        self.ahead.front().or_else(of_tenant).copied()
    }

    /// Takes the lane that [`HandlerQueue::first`] returns.
    pub(super) fn pop(&mut self, reserve: Option<HandlerCalls>) -> Option<LaneId> {
        if let Some(lane) = self.ahead.pop_front() {
            return Some(lane);
        }
        self.change(self.next_tenant(reserve)?, |lanes| lanes.waiting.pop_front())
    }

    /// Takes the first lane that is wanted.
    pub(super) fn pop_where(&mut self, is_wanted: impl Fn(&LaneId) -> bool) -> Option<LaneId> {
        if let Some(place) = self.ahead.iter().position(&is_wanted) {
            return self.ahead.remove(place);
        }
        let place_in = |(_, tenant): &(Rank, Tenant)| {
            Some((*tenant, self.tenants.get(tenant)?.waiting.iter().position(&is_wanted)?))
        };
        let (tenant, place) = self.order.iter().find_map(place_in)?;
        self.change(tenant, |lanes| lanes.waiting.remove(place))
    }

    /// A lane of this tenant begins a run of these records.
    pub(super) fn begin(&mut self, tenant: Tenant, run: Holding) {
        self.change(tenant, |TenantLanes { rank, in_runs, .. }| {
            rank.running += 1;
            in_runs.records += run.records;
            in_runs.places += run.places;
        });
    }

    /// Some records of a run were reported, which may be its last.
    pub(super) fn complete_run(&mut self, tenant: Tenant, reported: Holding, is_over: bool) {
        self.change(tenant, |TenantLanes { rank, in_runs, .. }| {
            rank.running = rank.running.saturating_sub(is_over.into());
            in_runs.records = in_runs.records.saturating_sub(reported.records);
            in_runs.places = in_runs.places.saturating_sub(reported.places);
        });
    }

    pub(super) fn in_runs(&self) -> impl Iterator<Item = (Tenant, Holding)> {
        self.tenants.iter().map(|(tenant, lanes)| (*tenant, lanes.in_runs))
    }

    fn next_tenant(&self, reserve: Option<HandlerCalls>) -> Option<Tenant> {
        let (rank, tenant) = self.order.front()?;
        if reserve.is_none_or(|calls| calls.are_open_to(rank.running)) {
            return Some(*tenant);
        }
        // All others have at least as many runs. But the unnamed tenant may be a whole service, so it has no limit.
        let unnamed = self.tenants.get(&Tenant::UNNAMED)?;
        (!unnamed.waiting.is_empty()).then_some(Tenant::UNNAMED)
    }

    /// Changes the lanes of a tenant, and keeps its place in `order` up to date.
    fn change<T>(&mut self, tenant: Tenant, change: impl FnOnce(&mut TenantLanes) -> T) -> T {
        let lanes = self.tenants.entry(tenant).or_default();
        let (before, was_waiting) = (lanes.rank, !lanes.waiting.is_empty());
        let result = change(lanes);
        let is_waiting = !lanes.waiting.is_empty();
        if lanes.rank != before || is_waiting != was_waiting {
            if was_waiting {
                self.order.remove(self.order.partition_point(|(rank, _)| *rank < before));
            }
            if is_waiting {
                self.turn += 1;
                lanes.rank.turn = self.turn;
                let place = self.order.partition_point(|(rank, _)| *rank < lanes.rank);
                self.order.insert(place, (lanes.rank, tenant));
            }
        }
        if !is_waiting && lanes.rank.running == 0 {
            self.tenants.remove(&tenant);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fairness::tenants::TenantSeparator;

    fn tenant(key: &str) -> Tenant {
        TenantSeparator::new(Some("/")).tenant_of(key)
    }

    /// The lanes are numbered by their places in `keys`.
    fn queue(keys: &[&str]) -> HandlerQueue {
        let mut queue = HandlerQueue::new(true);
        (0..).zip(keys).for_each(|(lane, key)| queue.push(LaneId(lane), tenant(key)));
        queue
    }

    #[test]
    fn with_one_call_at_a_time_tenants_take_turns_and_are_then_forgotten() {
        let keys = ["a/", "a/", "a/", "b/", "b/", "plain"];
        let (mut queue, mut called) = (queue(&keys), Vec::new());
        while let Some(LaneId(lane)) = queue.pop(None) {
            queue.begin(tenant(keys[lane as usize]), Holding::default());
            queue.complete_run(tenant(keys[lane as usize]), Holding::default(), true);
            called.push(lane);
        }
        assert_eq!(called, [0, 3, 5, 1, 4, 2]);
        assert!(queue.is_empty() && queue.tenants.is_empty());
    }

    #[test]
    fn the_reserve_holds_back_neither_a_probe_nor_the_unnamed_tenant() {
        let mut queue = queue(&["a/", "a/", "plain"]);
        (0..3).for_each(|_| queue.begin(tenant("a/"), Holding::default()));
        (0..4).for_each(|_| queue.begin(Tenant::UNNAMED, Holding::default()));
        let reserve = Some(HandlerCalls { running: 7, free: 1 });
        assert_eq!([queue.pop(reserve), queue.pop(reserve)], [Some(LaneId(2)), None]);
        queue.lead_with(LaneId(1), tenant("a/"));
        assert_eq!([queue.pop(reserve), queue.pop(reserve)], [Some(LaneId(1)), None]);
        assert_eq!([queue.pop(None), queue.pop(None)], [Some(LaneId(0)), None]);
    }
}
