//! The lanes with queued records and without a run, in the order in which they became ready.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use smallvec::SmallVec;

use tokio::time::Instant;

use super::{lane::LaneState, limits::Limits, table::LaneTable, turns::TenantTurns};
use crate::{
    delivery::{
        fairness::{
            quotas::{HandlerTenant, Holding},
            shares::{FreeCalls, Shares},
        },
        outage::Review,
        outcome::{LaneRun, Run},
        work::{Item, Items, LaneId, NO_HANDLER},
    },
    handler::Entry,
    model::record::RecordId,
    rules::{crashes::CrashTracking, fairness::tenants::Tenant},
};

/// The most records per run of a lane, unless its handler takes batches.
const RUN_LENGTH: usize = 32;

/// The lanes that may run.
pub(super) struct Ready {
    /// What the runs of the handlers take. Raised by `next_run`, lowered by `complete_run`.
    shares: Shares,
    /// Lanes of other handlers. Pushed when a lane becomes ready, popped by `next_run`.
    plain: VecDeque<LaneId>,
    /// Lanes of transactional handlers, pushed and popped in the same way. They wait apart, because each of
    /// their runs needs a fence row, and no other lane is to wait for one.
    transactional: VecDeque<LaneId>,
    /// Lanes of handlers with limits or with their share of runs, which wait apart too.
    limits: Limits,
    /// The turns of suspects.
    turns: TenantTurns,
    /// Lanes whose next record is unroutable. Pushed by `offer`, taken by `stop_unroutable_lanes`.
    pub(super) unroutable: Vec<LaneId>,
    /// The handlers by number. Added by `push`.
    entries: Vec<Option<Arc<Entry>>>,
}

impl Ready {
    pub(super) fn new(shares: Shares) -> Self {
        let (plain, transactional) = Default::default();
        Self {
            shares,
            plain,
            transactional,
            limits: Limits::default(),
            turns: TenantTurns::default(),
            entries: Vec::new(),
            unroutable: Vec::new(),
        }
    }

    pub(super) fn queue_by_tenant(&mut self, is_by_tenant: bool) {
        self.limits.is_by_tenant = is_by_tenant;
    }

    /// Queues a record in id order.
    pub(super) fn push(&mut self, table: &mut LaneTable, lane: LaneId, entry: &Arc<Entry>, item: Item) {
        let id = item.id();
        if item.tracking == CrashTracking::Alone {
            self.turns.add(id, lane);
        }
        let Some(state) = table.get_mut(lane) else { return };
        if self.entries.len() <= entry.number {
            self.entries.resize(entry.number + 1, None);
        }
        self.entries[entry.number].get_or_insert_with(|| Arc::clone(entry));
        state.insert(item);
        self.offer(state, lane);
    }

    /// Makes a lane ready if it may run.
    pub(super) fn offer(&mut self, state: &mut LaneState, lane: LaneId) {
        if state.other_handler() == Some(NO_HANDLER) {
            return self.unroutable.push(lane);
        }
        // A lane whose head has changed would wait out the outage of a handler that it no longer has.
        if let Some(entry) = state.entry.as_ref().filter(|entry| state.ready && self.is_blocked(entry.number))
            && state.other_handler().is_some()
        {
            self.limits.queue_apart(entry).remove(lane, state.tenant);
            state.ready = false;
        }
        if !state.ready
            && let Some(handler) = state.other_handler()
        {
            state.entry = self.entries.get(handler).cloned().flatten();
        }
        if state.becomes_ready(&self.turns)
            && let Some(entry) = &state.entry
        {
            match self.limits.queue(entry) {
                Some(queue) => queue.push(lane, state.tenant),
                None => self.of(entry.form.is_transactional()).push_back(lane),
            }
        }
    }

    /// The record has left memory.
    pub(super) fn remove(&mut self, record: RecordId) {
        self.turns.remove(record);
    }

    /// The next run, if a lane is ready whose handler may begin one.
    pub(super) fn next_run(&mut self, table: &mut LaneTable, calls: FreeCalls, now: Instant) -> Option<Run> {
        let (lane, entry, items) = loop {
            let queued = |lane| table.get(lane).map_or(0, |state| state.queue.len());
            let lane =
                match self.limits.next(&self.shares, calls, now, |lane| table.get(lane)?.head(), queued) {
                    Some(lane) => lane,
                    None if self.limits.keeps_all_calls => return None,
                    None => self.next_unlimited(table, calls)?,
                };
            // The head has changed since the lane became ready, so it has waited for the limits of the wrong handler.
            if let Some(state) = table.get_mut(lane).filter(|state| state.other_handler().is_some()) {
                state.ready = false;
                self.offer(state, lane);
                continue;
            }
            let longest_run = |entry: &Entry| self.shares.longest_run(entry.number, calls);
            if let Some((entry, items)) = take(table, lane, longest_run, &self.limits) {
                break (lane, entry, items);
            }
        };
        self.limits.begin(entry.number, now);
        let mut lanes: SmallVec<LaneRun, 1> = SmallVec::from([LaneRun::new(lane, items)]);
        self.count_running(table, &entry, &lanes[0]);
        if let Some((size, true)) = entry.form.batch().filter(|_| !self.is_blocked(entry.number)) {
            self.fill_mixed(table, &entry, size, &mut lanes);
        }
        let run = Run::new(entry, lanes);
        self.shares.begin(&run);
        Some(run)
    }

    pub(super) fn follow_circuits(&mut self, table: &LaneTable, review: &Review) {
        self.shares.ramp(&review.limits);
        if !self.limits.block(&review.blocked, &review.probes) {
            return;
        }
        for entry in review.blocked.iter().filter_map(|number| self.entries.get(*number)?.as_ref()) {
            let queue = if entry.form.is_transactional() { &mut self.transactional } else { &mut self.plain };
            let is_own = |lane: &LaneId| {
                table
                    .get(*lane)
                    .and_then(|state| state.entry.as_ref())
                    .is_some_and(|of| of.number == entry.number)
            };
            let own: VecDeque<LaneId>;
            (own, *queue) = queue.drain(..).partition(is_own);
            // With tenants, all lanes wait apart from the start.
            let apart = self.limits.queue_apart(entry);
            own.into_iter().for_each(|lane| apart.push(lane, Tenant::UNNAMED));
        }
    }

    pub(super) fn is_blocked(&self, handler: usize) -> bool {
        self.limits.is_blocked(handler)
    }

    /// Moves a lane to the front of the queue of its blocked handler. Returns its head, unless it does not wait there.
    pub(super) fn lead_with(&mut self, state: &LaneState, lane: LaneId, handler: usize) -> Option<RecordId> {
        let entry = state.entry.as_ref().filter(|entry| state.ready && entry.number == handler)?;
        let head = state.head()?;
        self.limits.queue_apart(entry).lead_with(lane, state.tenant);
        Some(head)
    }

    /// The lanes in the queue of a blocked handler that have a record to call, by their heads.
    pub(super) fn callable(&mut self, table: &LaneTable, handler: usize) -> BTreeMap<RecordId, LaneId> {
        let Some(Some(entry)) = self.entries.get(handler) else { return BTreeMap::new() };
        let by_head = |lane| Some((table.get(lane).filter(|state| !state.must_wait())?.head()?, lane));
        self.limits.queue_apart(entry).iter().filter_map(by_head).collect()
    }

    /// Whether a probe in memory is running or will run. That of a blocked handler stays in memory if its run did not try it.
    pub(super) fn will_call(&self, table: &LaneTable, handler: usize, probe: RecordId) -> bool {
        let is_next = self.limits.first_of(handler).and_then(|lane| table.get(lane)?.head()) == Some(probe);
        !self.is_blocked(handler) || is_next || self.shares.runs(handler) > 0
    }

    pub(super) fn max_in_flight(&self) -> usize {
        self.shares.limits().max_in_flight
    }

    /// The places in memory of these records.
    pub(super) fn places_of(&self, items: &[Item]) -> usize {
        items.iter().map(|item| self.shares.places_of(item)).sum()
    }

    /// A run was reported, or a part of it.
    pub(super) fn complete_run(&mut self, table: &LaneTable, run: &Run) {
        self.shares.complete_run(run);
        if self.limits.is_by_tenant {
            for (part, state) in run.lanes.iter().filter_map(|part| Some((part, table.get(part.lane)?))) {
                let reported = self.holding(part);
                self.limits.queue_apart(&run.entry).complete_run(state.tenant, reported, part.over);
            }
        }
    }

    /// Counts a lane that begins a run against its tenant, until `complete_run` finds it over.
    fn count_running(&mut self, table: &LaneTable, entry: &Entry, part: &LaneRun) {
        if self.limits.is_by_tenant
            && let Some(state) = table.get(part.lane)
        {
            let taken = self.holding(part);
            self.limits.queue_apart(entry).begin(state.tenant, taken);
        }
    }

    fn holding(&self, part: &LaneRun) -> Holding {
        let places = part.items.iter().map(|(item, _)| self.shares.places_of(item)).sum();
        Holding { records: part.items.len(), places }
    }

    /// What each tenant has in runs.
    pub(super) fn in_runs(&self) -> impl Iterator<Item = (HandlerTenant, Holding)> {
        self.limits.in_runs()
    }

    /// When the next waiting lane may run, if only its rate delays it.
    pub(super) fn next_start(&self, now: Instant) -> Option<Instant> {
        self.limits.next_start(&self.shares, now)
    }

    /// The next lane of a handler that has neither a limit nor its share of runs.
    fn next_unlimited(&mut self, table: &LaneTable, calls: FreeCalls) -> Option<LaneId> {
        loop {
            let lane = self.of(calls.transactional).pop_front()?;
            if self.shares.is_alone() && !self.shares.is_ramping() {
                return Some(lane);
            }
            let entry = table.get(lane).and_then(|state| state.entry.as_ref());
            match entry {
                Some(entry) if self.shares.longest_run(entry.number, calls) == 0 => {
                    self.limits.queue_apart(entry).push(lane, Tenant::UNNAMED);
                }
                _ => return Some(lane),
            }
        }
    }

    /// Adds other lanes of the same handler to a batch, unless a record of the batch runs by itself.
    fn fill_mixed(
        &mut self,
        table: &mut LaneTable,
        entry: &Arc<Entry>,
        size: usize,
        lanes: &mut SmallVec<LaneRun, 1>,
    ) {
        let suspected = lanes[0].items.iter().any(|(item, _)| item.tracking != CrashTracking::Usual);
        let mut left = size.saturating_sub(lanes[0].items.len());
        while left > 0 && !suspected {
            let is_same = |lane: &LaneId| {
                let state = table.get(*lane);
                let same = |state: &LaneState| state.entry.as_ref().is_some_and(|of| Arc::ptr_eq(of, entry));
                state.is_some_and(|state| {
                    same(state) && state.other_handler().is_none() && !state.is_suspected()
                })
            };
            let Some(lane) = self.pop_where(entry, is_same) else { return };
            let Some(state) = table.get_mut(lane) else { continue };
            if state.must_wait() || state.queue.is_empty() {
                state.ready = false;
                table.remove_if_idle(lane);
                continue;
            }
            let items = state.take(left);
            left -= items.len();
            let part = LaneRun::new(lane, items);
            self.count_running(table, entry, &part);
            lanes.push(part);
        }
    }

    /// Gives their turns to as many suspects as may run. `company` is the most turns at once that a record allows.
    pub(super) fn pass_turns_on(&mut self, table: &mut LaneTable, company: impl Fn(RecordId) -> usize) {
        for lane in self.turns.pass_on(|lane| table.get(lane).and_then(LaneState::head), company) {
            if let Some(state) = table.get_mut(lane) {
                self.offer(state, lane);
            }
        }
    }

    /// Takes the first lane that is wanted from the queue in which the lanes of this handler wait.
    fn pop_where(&mut self, entry: &Entry, is_wanted: impl Fn(&LaneId) -> bool) -> Option<LaneId> {
        if let Some(queue) = self.limits.queue(entry) {
            return queue.pop_where(is_wanted);
        }
        let common = self.of(entry.form.is_transactional());
        common.remove(common.iter().position(is_wanted)?)
    }

    fn of(&mut self, transactional: bool) -> &mut VecDeque<LaneId> {
        if transactional { &mut self.transactional } else { &mut self.plain }
    }
}

/// The records of the next run of a lane. `None` if the lane was emptied or unwritable since it became ready.
fn take(
    table: &mut LaneTable,
    lane: LaneId,
    longest_run: impl Fn(&Entry) -> usize,
    limits: &Limits,
) -> Option<(Arc<Entry>, Items)> {
    let state = table.get_mut(lane)?;
    match state.entry.clone() {
        Some(entry) if !state.queue.is_empty() && !state.must_wait() => {
            // If the handler has a rate, each call is granted by itself.
            let run_length = if entry.lowest_rate().is_some() { 1 } else { RUN_LENGTH };
            let single = || run_length.min(longest_run(&entry).max(1));
            let size = entry.form.batch().map_or_else(single, |(size, _)| size);
            let items = state.take(if limits.is_blocked(entry.number) { 1 } else { size });
            Some((entry, items))
        }
        _ => {
            state.ready = false;
            table.remove_if_idle(lane);
            None
        }
    }
}
