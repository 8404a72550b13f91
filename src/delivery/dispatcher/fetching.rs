//! The dispatcher's part in a fetch: it starts one, and passes what that brings on to the lanes.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{Dispatcher, Outside};
use crate::{
    delivery::{
        background::Task,
        fetch::{FetchBudget, FetchRequest, FetchResult, FetchStep, Kind, Selection, fetch},
        refresh::{failing, requests},
    },
    model::record::Record,
    partition::PartitionSet,
    store::Handlers,
    telemetry::{Signal, TroubleCause},
};

impl Dispatcher {
    pub(super) fn start_fetch(&mut self) -> Option<Task<(FetchRequest, FetchResult)>> {
        let now = Instant::now();
        let (request, not_due) = self
            .next_round(now)
            .or_else(|| Some((self.next_request(now).or_else(|| self.probe_request(now))?, Vec::new())))?;
        let Outside { store, registry, circuits, context, .. } = &self.outside;
        let groups = &registry.groups;
        let selection = Selection {
            pending: self.paused.exclude_from(request.stored_handlers(groups)),
            not_due,
            registry: Arc::clone(registry),
            wants_reports: self.lanes.wants_reports(now),
            probe: circuits
                .seek(groups, |id| self.paused.is_by_operator(id))
                .map(|it| (it, context.ownership().owned())),
        };
        let (store, context, known) = (Arc::clone(store), context.clone(), self.changes);
        Some(Task::start(async move {
            let result = fetch(&*store, &request, &selection).await;
            let is_outdated = match result.cluster_changes {
                Some(changes) => known.is_some_and(|known| known != changes),
                None => result.records.len() < request.limit && requests::may_be_retried(&result.records),
            };
            requests::stamp(&*store, &context, &result.records, is_outdated).await;
            let mut retries = result.retries();
            retries
                .extend(failing::remembered(&context, result.records.get(result.due..).unwrap_or_default()));
            failing::stamp(&*store, &context, retries).await;
            if let Some((_, Some(probe))) = &result.probe {
                probe.delivery.destination.set_retries(context.operator_retries());
            }
            (request, result)
        }))
    }

    fn next_request(&mut self, now: Instant) -> Option<FetchRequest> {
        self.planner.settling(self.queue.load());
        loop {
            let (lanes, in_memory) = (&self.lanes, self.lanes.in_memory());
            let of_handler = |number| lanes.of_handler(number);
            let Self { planner, outside: Outside { context, .. }, .. } = self;
            match planner.next(in_memory, of_handler, context.ownership(), now) {
                FetchStep::Wait => return None,
                FetchStep::CutQueues(share) => self.cut_queues(share),
                FetchStep::FetchAll(of) => {
                    return Some(planner.begin_all(of, self.lanes.begin_fetch(), context));
                }
                FetchStep::FetchPart(of) => {
                    return Some(planner.begin_part(of, self.lanes.begin_fetch(), context));
                }
            }
        }
    }

    /// A fetch of nothing but a probe. The records that fill memory may all be waiting for it.
    fn probe_request(&mut self, now: Instant) -> Option<FetchRequest> {
        if !self.paused.circuits.wants_probe || !self.planner.may_fetch(now) {
            return None;
        }
        if self.lanes.in_memory().records >= self.outside.max_in_flight {
            let review = &self.paused.circuits;
            for entry in
                self.outside.registry.entries().filter(|entry| review.blocked.contains(&entry.number))
            {
                let kept = self.lanes.of_handler(entry.group_number).saturating_sub(1);
                self.lanes.cut_handler(entry.group_number, kept, &review.probes);
            }
            self.apply_effects();
        }
        let nothing = FetchBudget { partitions: PartitionSet::EMPTY, handlers: Handlers::Every, limit: 0 };
        Some(self.planner.begin_part(nothing, self.lanes.begin_fetch(), &self.outside.context))
    }

    /// Memory is full: cuts the long queues. If there are none, cuts the many short queues of one handler.
    fn cut_queues(&mut self, share: usize) {
        let cut = self.lanes.cut_queues(share);
        if cut.is_empty() {
            let groups = self.outside.registry.entries().filter(|entry| entry.number == entry.group_number);
            let groups = groups.filter(|entry| !self.paused.contains(&entry.id));
            let handlers = groups.map(|entry| (entry.number, entry.id.as_str()));
            let lanes = &self.lanes;
            let (over, share) =
                self.planner.cut_handlers(handlers, |number| lanes.of_handler(number), Instant::now());
            over.into_iter().for_each(|number| self.lanes.cut_handler(number, share, &[]));
        }
        self.planner.queues_cut(cut);
        self.apply_effects();
    }

    pub(super) fn fetched(&mut self, request: &FetchRequest, mut result: FetchResult) {
        let now = Instant::now();
        let has_moved = result.error.is_none() && self.lanes.take_sighting(result.sighting.take(), now);
        if has_moved {
            self.outside.context.status().set_absent(self.lanes.absent());
        }
        if result.has_placed || has_moved {
            self.paused.combine(&self.outside.registry);
            self.planner.leave_out(&self.paused.ids);
        }
        if let Kind::Lookahead(_) = request.kind {
            self.lookahead.end(std::mem::take(&mut result.found), &self.outside.registry.groups, now);
        }
        if let Some(changes) = result.cluster_changes {
            self.outside.context.publish_changes(changes);
        }
        if let Some(error) = &result.error {
            self.outside.context.call_failed((TroubleCause::Fetches, None), request.began, error);
            self.outside.observers.emit(error.signal());
            self.planner.failed(request, now);
            result.probe.iter().for_each(|(handler, _)| self.outside.circuits.search_failed(*handler));
            return self.lanes.end_fetch();
        }
        self.outside.context.troubles().database_succeeded(TroubleCause::Fetches);
        let throttled = self.lanes.take_stops(&result.stops, request.seq, &result.scope);
        self.accounts.adopt(&throttled, &self.outside.registry, self.lanes.tenants());
        self.lanes.recall(&result.recalled);
        self.lanes.take_suspicions(&result.suspicions, result.scope.partitions, now);
        self.planner.answered(request, &result, self.lanes.releasing(), now);
        self.lanes.resume_unstopped(&result.stops, |of| self.outside.registry.groups.takes(of));
        let records = std::mem::take(&mut result.records);
        if !records.is_empty() {
            self.outside.observers.emit(Signal::Fetched { records: records.len() });
        }
        let (brought, before) = (records.len(), self.lanes.in_memory().records);
        match self.outside.context.ownership().lease_holds() {
            true => records
                .into_iter()
                .enumerate()
                .for_each(|(at, record)| self.admit(record, request.began, at < result.due)),
            false => self.lanes.mark_missed(request.partitions),
        }
        if request.is_exhausted_by(&result) {
            self.lanes.fetched_all_of(request.partitions);
        }
        self.planner.admitted(request, &result, brought, before..self.lanes.in_memory().records, now);
        if let Some((handler, probe)) = result.probe {
            self.admit_probe(handler, probe, request);
        }
        self.lanes.end_fetch();
        self.review_stops(result.cluster_changes);
        self.apply_effects();
    }

    fn admit_probe(&mut self, handler: usize, probe: Option<Arc<Record>>, request: &FetchRequest) {
        let Some(record) = probe else { return self.outside.circuits.found(handler, None) };
        // A record that was in memory when the fetch began may have been settled since it was read.
        if !request.skip.contains(&record.delivery.id) {
            self.admit(Arc::clone(&record), request.began, true);
        }
        let mut probe = self.lanes.lead_with(&record, handler);
        // Most records of a group's member may wait behind another member, so that search after search would fail.
        if probe.is_none() {
            probe = self
                .lanes
                .lead_with_one_of(handler, |heads| self.outside.circuits.substitute(handler, heads));
        }
        match probe {
            Some(id) => self.outside.circuits.found(handler, Some(id)),
            None => self.outside.circuits.search_failed(handler),
        }
    }

    /// A change of the cluster may be a repair, which ends stops. Each fetch then reads a page of the
    /// stops, until all were read.
    fn review_stops(&mut self, changes: Option<i64>) {
        if changes.is_some_and(|now| self.changes.replace(now).is_some_and(|before| before != now)) {
            self.lanes.parked().hurry();
            self.planner.cluster_changed();
        }
        if self.lanes.parked().is_hurried() {
            self.planner.read_stops_again(self.lanes.parked().next_page());
            self.planner.want();
        }
    }

    /// Admits a record to its lane. If the stops of its partition are not known in this generation, the
    /// record gets no permit and is marked as missed.
    pub(super) fn admit(&mut self, record: Arc<Record>, began: Duration, may_be_due: bool) {
        let Outside { context, registry, .. } = &self.outside;
        let delivery = &record.delivery;
        let permit = context.ownership().permit(delivery.partition);
        let mut permit =
            permit.filter(|permit| self.planner.stops_are_read(delivery.partition, permit.generation()));
        let entry = registry.entry(&delivery.handler, &delivery.record_type);
        let is_paused = entry.is_some_and(|entry| self.paused.members.contains(&entry.number));
        if let Some(permit) = permit.as_mut().filter(|_| may_be_due || is_paused) {
            self.discards.watch(delivery.id, permit);
        }
        match permit.map(|permit| permit.for_handler(entry.map(|entry| entry.number))) {
            Some(permit) if may_be_due && entry.is_none() => {
                self.lanes.admit_due_unroutable(record, began, permit)
            }
            permit => self.lanes.admit(record, began, permit, entry),
        }
    }
}
