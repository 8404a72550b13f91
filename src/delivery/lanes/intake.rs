//! What becomes of a record that has just been fetched: it is queued, held, failed without a call, or missed.

use std::{sync::Arc, time::Duration};

use super::{
    Lanes,
    admission::{Admission, admission},
    table::Name,
};
use crate::{
    delivery::{
        signals::{crashed, failed, malformed},
        work::{Item, LaneId, NO_HANDLER},
    },
    handler::Entry,
    model::record::{Change, Defect, Delay, Lane, OnFailure, Record, StopReason, Wait},
    partition::Partition,
    rules::{crashes::CrashTracking, missing::delay_of_absent_type},
    state::ownership::Permit,
    telemetry::Signal,
};

impl Lanes {
    /// Admits a record to its lane: queues it, has it written as held or failed, or misses it. `began`: when
    /// its fetch began, on the clock. Without a permit, the record is missed.
    pub(crate) fn admit(
        &mut self,
        record: Arc<Record>,
        began: Duration,
        permit: Option<Permit>,
        entry: Option<&Arc<Entry>>,
    ) {
        let delivery = &record.delivery;
        let (id, partition) = (delivery.id, delivery.partition);
        if self.memory.knows(id) {
            return;
        }
        let permit = permit.filter(|_| self.rejoin(&record));
        let Some(permit) = permit else { return self.effects.missed.insert(partition) };
        let handler = self.names.of_record(&record, entry.map(Arc::as_ref));
        let name =
            |record: &Record| Lane { partition, key: record.delivery.key.clone(), handler: handler.clone() };
        let (hash, found) = self.table.find(Name { partition, key: &delivery.key, handler: &handler });
        let state = found.and_then(|lane| self.table.get(lane));
        let parked =
            || (!self.table.parked.is_empty()).then(|| self.table.parked.get(&name(&record))).flatten();
        let stop = state.map_or_else(parked, |state| state.stop);
        let release = if self.releases.is_empty() { None } else { self.releases.of(&name(&record)) };
        let stale = !self.fetches.all_fresh() && self.fetches.is_stale(&name(&record));
        let admitted =
            admission((id, partition, Partition::of(&delivery.key)), (state, stop), release, stale);
        let is_newer_than_stops = self.names.note_fetched(&record);
        if is_newer_than_stops && matches!(admitted, Admission::Hold { .. } | Admission::Miss) {
            return self.read_stops_first(&record);
        }
        if admitted == Admission::Miss {
            // The write that has made the row stale is durable already, so nothing else would prompt another fetch.
            if stale && stop.is_some() && !self.is_rejoining {
                (self.effects.fetch, self.effects.due) = (true, true);
            }
            return self.effects.missed.insert(partition);
        }
        let lane = found.unwrap_or_else(|| self.table.insert(hash, name(&record)));
        self.place(lane, (record, began), permit, admitted, entry);
    }

    /// Carries out an admission.
    pub(super) fn place(
        &mut self,
        lane: LaneId,
        (mut record, began): (Arc<Record>, Duration),
        permit: Permit,
        admitted: Admission,
        entry: Option<&Arc<Entry>>,
    ) {
        let (id, partition) = (record.delivery.id, record.delivery.partition);
        let delivery = &mut Arc::make_mut(&mut record).delivery;
        delivery.generation = permit.generation();
        delivery.tenant = self.table.separator.name_in(&delivery.key).map(Into::into);
        // A record without a handler takes the memory of the group that it waits for.
        let charged = entry.or_else(|| self.table.get(lane)?.entry.as_ref());
        self.memory.add(id, partition, record.size(), charged.map(|entry| entry.group_number));
        if let Some(defect) =
            record.delivery.defect.filter(|_| !matches!(admitted, Admission::Hold { .. } | Admission::Wait))
        {
            // A row whose lane is unknown has no place in any order.
            let in_lane = defect != Defect::Lane && matches!(admitted, Admission::Queue { .. });
            let rule = entry.map_or(OnFailure::Block, |entry| entry.lane_rules.on_failure);
            let rule = if in_lane { rule } else { OnFailure::Continue };
            if rule == OnFailure::Block && admitted == (Admission::Queue { stops_lane: false }) {
                return self.queue_unroutable(lane, record, permit);
            }
            let (signal, error) = malformed(&record, defect, rule);
            self.effects.signals.push(signal);
            return self.write_outcome(
                lane,
                &record,
                permit,
                Change::Fail { error, lane: rule, counted: false },
            );
        }
        match (admitted, entry) {
            (Admission::Miss, _) => {}
            (Admission::Wait, _) => {
                self.memory.mark_unwritable(id);
                let Some(entry) = entry else { return self.queue_unroutable(lane, record, permit) };
                let (handler, tracking) = (entry.number, CrashTracking::Usual);
                let item = Item {
                    record,
                    handler,
                    permit,
                    stops_lane: false,
                    tracking,
                    expires: None,
                    fetched_at: began,
                };
                self.ready.push(&mut self.table, lane, entry, item);
            }
            (Admission::Misplaced { belongs }, _) => {
                self.effects.signals.push(Signal::Quarantined { record: id, partition, belongs });
                let error = format!("stood in partition {partition}, but its key belongs to {belongs}");
                let change = Change::Fail { error, lane: OnFailure::Continue, counted: true };
                self.write(lane, &record, change, permit);
            }
            (Admission::Hold { behind }, _) => {
                self.write(lane, &record, Change::Hold { behind }, permit);
            }
            (Admission::Queue { .. }, None) => self.queue_unroutable(lane, record, permit),
            (Admission::Queue { stops_lane }, Some(entry)) => {
                let tracking = self.suspects.tracking(partition, Some(id));
                let expires = record.delivery.expires_in.map(|left| began.saturating_add(left));
                let handler = entry.number;
                let item = Item { record, handler, permit, stops_lane, tracking, expires, fetched_at: began };
                match self.suspects.spent(id) {
                    Some(crashes) => self.give_up(lane, item, crashes, entry),
                    None => self.ready.push(&mut self.table, lane, entry, item),
                }
            }
        }
    }

    /// A record that has met too many crashes has failed. Its fallback is not called either.
    fn give_up(&mut self, lane: LaneId, item: Item, crashes: u32, entry: &Entry) {
        let error = crashed(crashes);
        let attempts = item.record.failures() + 1;
        self.effects.signals.push(failed(&item.record, attempts, &error, entry.lane_rules));
        let change = Change::Fail { error, lane: entry.lane_rules.on_failure, counted: true };
        self.write_outcome(lane, &item.record, item.permit, change);
    }

    /// Queues a record that no handler can be given, because it is malformed or this build lacks its handler. It stops
    /// its lane only when the records before it are delivered.
    fn queue_unroutable(&mut self, lane: LaneId, record: Arc<Record>, permit: Permit) {
        let Some(state) = self.table.get_mut(lane) else { return };
        state.insert(Item {
            record,
            handler: NO_HANDLER,
            permit,
            stops_lane: false,
            tracking: CrashTracking::Usual,
            expires: None,
            fetched_at: Duration::ZERO,
        });
        self.ready.offer(state, lane);
        self.stop_unroutable_lanes();
    }

    /// Stops the lanes that have reached an unroutable record.
    pub(super) fn stop_unroutable_lanes(&mut self) {
        while let Some(lane) = self.ready.unroutable.pop() {
            let Some(state) = self.table.get_mut(lane) else { continue };
            if !state.running && !state.is_unwritable && state.other_handler() == Some(NO_HANDLER) {
                let Item { record, permit, .. } = state.queue.remove(0);
                self.stop_as_unroutable(lane, &record, permit);
            }
        }
    }

    /// Lets a lane continue without the record that was taken from its head.
    fn pass(&mut self, lane: LaneId) {
        if let Some(state) = self.table.get_mut(lane) {
            self.ready.offer(state, lane);
        }
        self.table.remove_if_idle(lane);
    }

    fn stop_as_unroutable(&mut self, lane: LaneId, record: &Record, permit: Permit) {
        let id = record.delivery.id;
        if self.requeue_if_absent(lane, record) {
            return self.pass(lane);
        }
        if let Some(defect) = record.delivery.defect {
            let (signal, error) = malformed(record, defect, OnFailure::Block);
            self.effects.signals.push(signal);
            self.stop(lane, id, StopReason::Blocked, &permit);
            return self.write(
                lane,
                record,
                Change::Fail { error, lane: OnFailure::Block, counted: false },
                permit,
            );
        }
        let record_type = record.delivery.record_type.to_string();
        if self.is_of_absent_type(&record.delivery.handler, &record_type) {
            let delay = Delay::of(Wait::NoHandler, delay_of_absent_type(record.delivery.age));
            self.write_outcome(lane, record, permit, Change::Delay { delay, stop: false });
            return self.pass(lane);
        }
        self.effects.signals.push(Signal::Unroutable { record: id, lane: record.lane(), record_type });
        self.stop(lane, id, StopReason::Unroutable, &permit);
        self.write(lane, record, Change::Unroutable, permit);
    }
}
