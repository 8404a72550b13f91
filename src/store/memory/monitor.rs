//! Reads for operators and monitoring, pauses, and replays. Counts in memory are exact.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use async_trait::async_trait;
use tokio::time::Instant;

use super::{admin::failed_record, outbox::Outbox, rows::Row, store::MemoryStore};
use crate::{
    model::{
        instance::InstanceState,
        name::Name,
        record::{Lane, RecordId, Status, StopReason, Undelivered, Wait},
    },
    partition::Partition,
    store::{
        AdminStore, FailedRecord, FailureSummary, History, Instance, Mode, MonitorStore, NewInstance,
        RecordState, Reported, StoreError,
        monitor::{HistoryRow, switch},
    },
    telemetry::backlog::Census,
};

#[async_trait]
impl MonitorStore for MemoryStore {
    async fn switches(&self) -> Result<(Mode, BTreeSet<Name>), StoreError> {
        self.call("switches", |outbox, _| (outbox.mode, outbox.paused.clone())).await
    }

    async fn set_paused(&self, handlers: &[Name], paused: bool) -> Result<bool, StoreError> {
        self.call("set paused", |outbox, _| {
            outbox.cluster_changes += 1;
            switch(&mut outbox.paused, handlers, paused)
        })
        .await
    }

    async fn census(&self, _: u64) -> Result<Census, StoreError> {
        self.call("census", |outbox, now| {
            let mut census = Census::default();
            for (_, row) in outbox.records.all() {
                let Some(stage) = row.stage(now) else { continue };
                let overdue = row.next_attempt.and_then(|at| now.checked_duration_since(at));
                let age = now.saturating_duration_since(row.waiting_since);
                if overdue.is_none() && row.wait() == Some(Wait::Throttled) {
                    census.add_throttled(&row.new.handler, 1, age);
                    continue;
                }
                let ready_for = overdue.or(row.wait().is_some_and(Wait::is_deferral).then_some(age));
                census.add(&row.new.handler, stage, 1, ready_for);
                census.exhausted += u64::from(row.is_exhausted());
                if row.status == Status::Pending {
                    census.add_head(&row.lane(), age);
                } else if row.wait() == Some(Wait::NoHandler) {
                    census.oldest_unroutable = census.oldest_unroutable.max(Some(age));
                }
            }
            let unroutable = outbox.lanes.values().filter(|stop| stop.reason == StopReason::Unroutable);
            let waited = unroutable.map(|stop| now.saturating_duration_since(stop.since)).max();
            census.oldest_unroutable = census.oldest_unroutable.max(waited);
            let reasons = outbox.lanes.values().map(|stop| stop.reason);
            let blocked =
                reasons.filter(|reason| matches!(reason, StopReason::Blocked | StopReason::Unroutable));
            census.blocked_keys.value = blocked.count() as u64;
            census.dead_letters.value = outbox.dead_letters.len() as u64;
            add_undelivered(&mut census, outbox, now);
            census
        })
        .await
    }

    async fn front(
        &self,
        partition: Partition,
        limit: usize,
    ) -> Result<Vec<(RecordId, Lane, Status)>, StoreError> {
        self.call("front", |outbox, _| {
            let of = |status| {
                let rows = outbox.records.all();
                rows.filter(move |(_, row)| row.new.partition == partition && row.status == status)
                    .take(limit)
            };
            of(Status::Pending)
                .chain(of(Status::Delayed))
                .map(|(id, row)| (id, row.lane(), row.status))
                .collect()
        })
        .await
    }

    async fn record_states(&self, ids: &[RecordId]) -> Result<Vec<RecordState>, StoreError> {
        self.call("record states", |outbox, now| {
            BTreeSet::from_iter(ids).into_iter().filter_map(|id| state(outbox, *id, now)).collect()
        })
        .await
    }

    async fn dead_letter_summaries(&self, ids: &[RecordId]) -> Result<Vec<FailureSummary>, StoreError> {
        self.call("dead letters", |outbox, now| {
            let of = |id: &RecordId| {
                let letter = outbox.dead_letters.get(id)?;
                let (attempts, error) = (letter.cause.attempts, letter.cause.error.clone());
                Some(FailureSummary { attempts, error, ..summary(*id, &letter.row, now) })
            };
            BTreeSet::from_iter(ids).into_iter().filter_map(of).collect()
        })
        .await
    }

    async fn any_record(&self, id: RecordId) -> Result<Option<FailedRecord>, StoreError> {
        self.call("record", |outbox, now| outbox.records.get(id).map(|row| failed_record(id, row, now))).await
    }

    async fn write_report(&self, me: &NewInstance, _: Mode, report: String) -> Result<(), StoreError> {
        self.call("report", |outbox, now| {
            let first = outbox.reports.get(&me.id).map_or(now, |(_, _, written)| written.start);
            outbox.reports.insert(me.id, (me.clone(), report, first..now));
            if let Some(row) =
                outbox.instances.get_mut(&me.id).filter(|row| row.state == InstanceState::Stopped)
            {
                row.last_beat = now;
            }
        })
        .await
    }

    async fn reports(&self, within: Duration) -> Result<Vec<Reported>, StoreError> {
        let members = self.instances(1_000).await?.into_iter();
        let mut all =
            BTreeMap::from_iter(members.map(|instance| (instance.id, Reported { instance, report: None })));
        self.call("reports", |outbox, now| {
            for (NewInstance { id, name, version, .. }, text, written) in outbox.reports.values().cloned() {
                let (started, last_beat, state) =
                    (now - written.start, now - written.end, InstanceState::Active);
                if last_beat < within || all.contains_key(&id) {
                    let instance = Instance { id, name, version, state, started, last_beat, partitions: 0 };
                    all.entry(id).or_insert(Reported { instance, report: None }).report =
                        Some((text, last_beat));
                }
            }
            all.into_values().collect()
        })
        .await
    }

    async fn history_end(&self) -> Result<RecordId, StoreError> {
        self.call("history", |outbox, _| {
            outbox.records.all().map(|(id, _)| id).chain(outbox.archive.keys().copied()).max().unwrap_or(0)
        })
        .await
    }

    async fn history(
        &self,
        of: History,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<HistoryRow>, StoreError> {
        self.call("history", |outbox, now| {
            let rows: Vec<_> = match of {
                History::Kept => outbox.records.all().map(|(id, row)| (id, row, row.completed)).collect(),
                History::Archive => {
                    outbox.archive.iter().map(|(id, (row, at))| (*id, row, Some(*at))).collect()
                }
            };
            let page = rows.into_iter().filter(|(id, ..)| *id > after).take(limit);
            let micros = |at: Instant| at.saturating_duration_since(outbox.created).as_micros() as i64;
            let of = |(id, row, at): (RecordId, &Row, Option<Instant>)| HistoryRow {
                id,
                lane: row.lane(),
                event_id: row.new.event_id,
                completed: at.map(|at| (now - at, micros(at))),
                by_fallback: row.undelivered == Some(Undelivered::Fallback),
            };
            page.map(of).collect()
        })
        .await
    }

    async fn replay(&self, of: History, ids: &[RecordId]) -> Result<u64, StoreError> {
        self.call("replay", |outbox, now| {
            let mut count = 0;
            for id in ids {
                let row = match of {
                    History::Kept => outbox.records.get(*id),
                    History::Archive => outbox.archive.get(id).map(|(row, _)| row),
                };
                let Some(mut new) = row.map(|row| row.new.clone()) else { continue };
                new.dedup_key = None;
                new.headers.insert("keylane-replay".to_owned(), "true".to_owned());
                let id = outbox.draw_id();
                outbox.records.insert(id, Row::pending(new, now));
                count += 1;
            }
            count
        })
        .await
    }
}

fn state(outbox: &Outbox, id: RecordId, now: Instant) -> Option<RecordState> {
    let stops = |id: &RecordId| outbox.lanes.get(id).is_some_and(|stop| stop.reason != StopReason::Releasing);
    outbox.records.get(id).map(|row| RecordState {
        summary: summary(id, row, now),
        status: row.status,
        stage: row.stage(now),
        wait: row.wait(),
        failing_for: row.failing_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since)),
        due_in: row.next_attempt.filter(|at| *at > now).map(|at| at - now),
        claimed: row.lock_owner.is_some(),
        stopped_by: outbox.stopped_by.get(&row.lane()).copied().filter(stops),
    })
}

fn add_undelivered(census: &mut Census, outbox: &Outbox, now: Instant) {
    let mut oldest_held = BTreeMap::new();
    for (id, row) in outbox.records.all() {
        if row.status == Status::Held {
            let stop = outbox.stopped_by.get(&row.lane());
            oldest_held.entry(stop).or_insert(now.saturating_duration_since(row.waiting_since));
        } else if row.status == Status::Delayed
            && row.last_error.is_some()
            && let Some(mut state) = state(outbox, id, now)
        {
            state.summary.age = now.saturating_duration_since(row.waiting_since);
            state.add_wait_to(census);
        }
    }
    for (id, stop) in &outbox.lanes {
        if matches!(stop.reason, StopReason::Retrying | StopReason::Blocked) {
            let (stopped_for, held) = (now.saturating_duration_since(stop.since), oldest_held.get(&Some(id)));
            let state = state(outbox, *id, now);
            census.add_undelivered(state.and_then(|state| state.stall_of_lane(stopped_for, held.copied())));
        }
    }
}

fn summary(id: RecordId, row: &Row, now: Instant) -> FailureSummary {
    FailureSummary {
        id,
        lane: row.lane(),
        record_type: row.new.record_type.to_string(),
        attempts: row.attempts,
        error: row.last_error.clone().unwrap_or_default(),
        due_in: None,
        age: now.saturating_duration_since(row.created),
    }
}
