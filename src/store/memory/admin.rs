//! The calls of the admin, the published routes, and a schema that needs no tables.

use std::{cmp::Reverse, collections::BTreeMap, ops::Bound, time::Duration};

use async_trait::async_trait;
use tokio::time::Instant;

use super::{outbox::Outbox, rows::Row, store::MemoryStore};
use crate::{
    handler::Route,
    model::{
        instance::Claim,
        name::Name,
        record::{RecordId, Status, StopReason},
    },
    partition::{Partition, PartitionSet},
    rules::outage::evidence::TOKENS_PER_RETRY,
    store::{
        AdminStore, AuditStore, Counts, FailedRecord, Filter, Finding, Instance, PartitionOwner, Repair,
        Rights, SchemaError, SchemaStore, StoppedLane, StoreError, UnroutableLanes,
    },
};

#[async_trait]
impl AdminStore for MemoryStore {
    async fn counts(&self) -> Result<Counts, StoreError> {
        self.call("counts", |outbox, _| {
            let mut records = BTreeMap::new();
            outbox.records.all().for_each(|(_, row)| *records.entry(row.status).or_default() += 1);
            let mut lanes = BTreeMap::new();
            let stopped = outbox.lanes.iter().filter(|(id, _)| !outbox.records.is_deferred(**id));
            let reasons = stopped.map(|(_, row)| row.reason);
            reasons.for_each(|reason| *lanes.entry(reason).or_default() += 1);
            Counts { records: records.into_iter().collect(), stopped_lanes: lanes.into_iter().collect() }
        })
        .await
    }

    async fn instances(&self, limit: usize) -> Result<Vec<Instance>, StoreError> {
        self.call("instances", |outbox, now| {
            let mut all: Vec<_> = outbox.instances.iter().collect();
            all.sort_by_key(|(id, row)| (!row.state.is_live(), Reverse(**id)));
            let claims = outbox.claims;
            let shown = all.into_iter().take(limit).map(|(id, row)| Instance {
                id: *id,
                name: row.name.clone(),
                version: row.version.clone(),
                state: row.state,
                started: now.saturating_duration_since(row.started),
                last_beat: now.saturating_duration_since(row.last_beat),
                partitions: claims.iter().filter(|claim| claim.owner == Some(*id)).count(),
            });
            shown.collect()
        })
        .await
    }

    async fn partitions(&self) -> Result<Vec<PartitionOwner>, StoreError> {
        self.call("partitions", |outbox, now| {
            let shown = Partition::all().map(|partition| {
                let Claim { owner, generation } = outbox.claims[partition.index()];
                let claimed = outbox.claimed[partition.index()].map(|at| now.saturating_duration_since(at));
                PartitionOwner { partition, owner, generation, claimed }
            });
            shown.collect()
        })
        .await
    }

    async fn stopped_lanes(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<StoppedLane>, StoreError> {
        self.call("stopped lanes", |outbox, now| {
            let rows = outbox.lanes.range((Bound::Excluded(after), Bound::Unbounded));
            let rows = rows.filter(|(id, _)| !outbox.records.is_deferred(**id));
            let is_blocked = |reason| matches!(reason, StopReason::Blocked | StopReason::Unroutable);
            let rows =
                rows.filter(|(_, stopped)| filter.blocked.is_none_or(|is| is == is_blocked(stopped.reason)));
            let rows = rows.filter(|(_, stopped)| filter.fits(&stopped.lane)).take(limit);
            let lanes = rows.map(|(id, stopped)| {
                let record = outbox.records.get(*id);
                StoppedLane {
                    lane: stopped.lane.clone(),
                    reason: stopped.reason,
                    record: *id,
                    event_id: record.map(|row| row.new.event_id),
                    record_type: record.map(|row| row.new.record_type.to_string()),
                    attempts: record.map_or(0, |row| row.attempts),
                    last_error: record.and_then(|row| row.last_error.clone()),
                    held: stopped.held,
                    since: now.saturating_duration_since(stopped.waits_since(record)),
                }
            });
            lanes.collect()
        })
        .await
    }

    async fn failed(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<FailedRecord>, StoreError> {
        self.call("failed", |outbox, now| {
            failed(outbox, filter, after).take(limit).map(|(id, row)| failed_record(id, row, now)).collect()
        })
        .await
    }

    async fn failed_ids(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<RecordId>, StoreError> {
        self.call("failed ids", |outbox, _| {
            failed(outbox, filter, after).take(limit).map(|(id, _)| id).collect()
        })
        .await
    }

    async fn repair_all(&self, ids: &[RecordId], repair: &Repair) -> Result<usize, StoreError> {
        self.call("repair", |outbox, now| {
            let mut repaired = 0;
            for id in ids {
                repaired += usize::from(repair_failed(outbox, *id, repair, now));
            }
            outbox.cluster_changes += i64::from(repaired > 0);
            repaired
        })
        .await
    }

    async fn purge(&self, older_than: Duration, dedup_older_than: Duration) -> Result<u64, StoreError> {
        self.call("purge", |outbox, now| {
            let completed = outbox.records.purge_completed(older_than, now);
            completed + outbox.purge_others(older_than, dedup_older_than, now)
        })
        .await
    }

    async fn publish_routes(&self, routes: &[Route]) -> Result<(), StoreError> {
        self.call("publish routes", |outbox, now| {
            outbox.published.extend(routes.iter().map(|route| (route.clone(), now)));
            outbox.cluster_changes += 1;
            outbox.routes.extend(routes.iter().cloned());
        })
        .await
    }

    async fn publish_successor(&self, alias: &str, id: &str) -> Result<(), StoreError> {
        self.call("publish successor", |outbox, _| {
            drop(outbox.successors.insert(alias.to_owned(), id.to_owned()))
        })
        .await
    }

    async fn publications(&self, within: Duration) -> Result<Vec<(Route, Duration)>, StoreError> {
        self.call("routes", |outbox, now| {
            let ages = outbox
                .published
                .iter()
                .map(|(route, at)| (route.clone(), now.saturating_duration_since(*at)));
            ages.filter(|(route, age)| *age < within && outbox.routes.contains(route)).collect()
        })
        .await
    }

    async fn routes(&self) -> Result<Vec<Route>, StoreError> {
        self.call("routes", |outbox, _| outbox.routes.iter().cloned().collect()).await
    }

    async fn inherited_routes(&self, handler: &str) -> Result<Vec<Route>, StoreError> {
        self.call("routes", |outbox, _| inherited(outbox, handler)).await
    }

    async fn retire_handler(&self, handler: &str) -> Result<bool, StoreError> {
        self.call("retire handler", |outbox, _| {
            outbox.cluster_changes += 1;
            let inherited = inherited(outbox, handler);
            outbox.successors.remove(handler);
            outbox.routes.extend(inherited);
            let before = outbox.routes.len();
            outbox.routes.retain(|route| route.handler != handler);
            outbox.routes.len() < before
        })
        .await
    }

    async fn retire_type(&self, handler: &str, record_type: &str) -> Result<bool, StoreError> {
        self.call("retire type", |outbox, _| {
            outbox.cluster_changes += 1;
            outbox.routes.remove(&Route { record_type: record_type.to_owned(), handler: handler.to_owned() })
        })
        .await
    }
}

fn inherited(outbox: &Outbox, handler: &str) -> Vec<Route> {
    let Some(id) = outbox.successors.get(handler) else { return Vec::new() };
    let retired = outbox.routes.iter().filter(|route| route.handler == handler);
    retired.map(|route| Route { handler: id.clone(), ..route.clone() }).collect()
}

fn failed<'a>(
    outbox: &'a Outbox,
    filter: &'a Filter,
    after: RecordId,
) -> impl Iterator<Item = (RecordId, &'a Row)> {
    let failed = outbox.records.all().filter(move |(id, row)| *id > after && row.status == Status::Failed);
    failed.filter(|(_, row)| filter.fits(&row.lane()))
}

pub(super) fn failed_record(id: RecordId, row: &Row, now: Instant) -> FailedRecord {
    FailedRecord {
        id,
        event_id: row.new.event_id,
        lane: row.lane(),
        record_type: row.new.record_type.to_string(),
        attempts: row.attempts,
        last_error: row.last_error.clone(),
        content_type: row.new.content_type.to_string(),
        payload: row.new.payload.clone(),
        headers: row.new.headers.clone(),
        age: now.saturating_duration_since(row.created),
    }
}

/// Returns false if the record has not failed.
pub(super) fn repair_failed(outbox: &mut Outbox, id: RecordId, repair: &Repair, now: Instant) -> bool {
    let is_repaired =
        outbox.records.get(id).is_some_and(|row| row.status == Status::Failed) && apply(outbox, id, repair);
    if is_repaired {
        outbox.records.restart_wait(id, now);
        outbox.starts.remove(&id);
        outbox.resume_lane(id);
    }
    is_repaired
}

fn apply(outbox: &mut Outbox, id: RecordId, repair: &Repair) -> bool {
    let again = |row: &mut Row| {
        row.status = Status::Pending;
        row.attempts = 0;
        if row.lock_token > 0 {
            row.lock_token += TOKENS_PER_RETRY;
        }
        (row.next_attempt, row.expires) = (None, None);
    };
    match repair {
        Repair::Retry => outbox.records.change(id, again),
        Repair::Replace(payload) => outbox.records.change(id, |row| {
            again(row);
            row.new.payload.clone_from(payload);
        }),
        Repair::Discard => outbox.records.remove(id).is_some(),
    }
}

#[async_trait]
impl SchemaStore for MemoryStore {
    async fn migrate(&self) -> Result<(), SchemaError> {
        self.call("migrate", |_, _| ()).await.map_err(SchemaError::from)
    }

    async fn check(&self) -> Result<(), SchemaError> {
        self.call("check", |_, _| ()).await.map_err(SchemaError::from)
    }

    async fn identity(&self) -> Result<String, StoreError> {
        self.call("identity", |_, _| format!("{:p}", std::sync::Arc::as_ptr(&self.client.shared))).await
    }

    fn grants(&self, _: Rights, _: &str) -> String {
        "-- an outbox in memory has no users\n".to_owned()
    }

    fn script(&self, _: i64) -> String {
        "-- an outbox in memory has no schema\n".to_owned()
    }
}

/// Memory has no settings, and no rows that could be deleted by hand.
#[async_trait]
impl AuditStore for MemoryStore {
    async fn findings(&self) -> Result<Vec<Finding>, StoreError> {
        Ok(Vec::new())
    }

    async fn unroutable(&self) -> Result<Vec<UnroutableLanes>, StoreError> {
        self.call("audit", |outbox, now| {
            let mut longest = BTreeMap::<(Name, Option<String>), Duration>::new();
            for (id, stop) in outbox.lanes.iter().filter(|(_, stop)| stop.reason == StopReason::Unroutable) {
                let record_type = outbox.records.get(*id).map(|row| row.new.record_type.to_string());
                let wait = longest.entry((stop.lane.handler.clone(), record_type)).or_default();
                *wait = now.saturating_duration_since(stop.since).max(*wait);
            }
            longest
                .into_iter()
                .map(|((handler, record_type), waited)| UnroutableLanes { handler, record_type, waited })
                .collect()
        })
        .await
    }

    async fn release_orphans(&self, _: PartitionSet) -> Result<bool, StoreError> {
        Ok(false)
    }
}
