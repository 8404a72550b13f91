//! Requests to the workers, repairs of waiting records, and erasure.

use std::collections::BTreeMap;

use async_trait::async_trait;

use super::{copies, dedup::DedupRow, outbox::Outbox, rows::Row, store::MemoryStore};
use crate::{
    model::record::{RecordId, Status, Undelivered},
    store::{BacklogPage, BacklogRecord, Erased, History, OperatorStore, Repair, Requests, StoreError},
};

#[async_trait]
impl OperatorStore for MemoryStore {
    async fn requests(&self) -> Result<Requests, StoreError> {
        self.call("requests", |outbox, _| outbox.requests.clone()).await
    }

    async fn request(&self, change: &(dyn for<'r> Fn(&'r mut Requests) + Sync)) -> Result<(), StoreError> {
        self.call("request", |outbox, _| {
            change(&mut outbox.requests);
            outbox.cluster_changes += 1;
        })
        .await
    }

    async fn repair_waiting(&self, ids: &[RecordId], repair: &Repair) -> Result<usize, StoreError> {
        self.call("repair", |outbox, now| {
            let is_in_time =
                |row: &Row| !matches!(repair, Repair::Replace(_)) || row.next_attempt > Some(now);
            let waits =
                |row: &Row| row.status == Status::Delayed && row.lock_owner.is_none() && is_in_time(row);
            let ids = Vec::from_iter(ids.iter().filter(|id| outbox.records.get(**id).is_some_and(waits)));
            for id in &ids {
                if *repair == Repair::Discard {
                    delete(outbox, **id);
                } else {
                    if let Repair::Replace(payload) = repair {
                        outbox.records.change(**id, |row| row.new.payload.clone_from(payload));
                    }
                    outbox.records.change(**id, |row| row.next_attempt = row.next_attempt.min(Some(now)));
                    if outbox.records.get(**id).is_some_and(|row| row.failing_since.is_some()) {
                        outbox.records.restart_wait(**id, now);
                    }
                }
            }
            ids.len()
        })
        .await
    }

    async fn replace_together(
        &self,
        ids: &[RecordId],
        retrying: &[RecordId],
        payload: &[u8],
    ) -> Result<Vec<RecordId>, StoreError> {
        self.call("repair", |outbox, now| copies::replace(outbox, ids, retrying, payload, now)).await
    }

    async fn undelivered(&self, handler: &str, to: RecordId) -> Result<BacklogPage, StoreError> {
        self.call("list backlog", |outbox, now| {
            let rows = outbox.records.all().filter(|(id, row)| *id <= to && row.lane().handler == handler);
            let mut records = Vec::from_iter(rows.filter_map(|(id, row)| {
                Some(BacklogRecord {
                    id,
                    record_type: row.new.record_type.to_string(),
                    stage: row.stage(now)?,
                })
            }));
            records.reverse();
            BacklogPage { records, next: None }
        })
        .await
    }

    async fn discard_undelivered(&self, ids: &[RecordId]) -> Result<usize, StoreError> {
        self.call("repair", |outbox, _| {
            let mut count = 0;
            for id in ids {
                let Some(row) = outbox.records.get(*id).filter(|row| row.status != Status::Completed) else {
                    continue;
                };
                if row.status == Status::Held
                    && let Some(behind) = outbox.stopped_by.get(&row.lane()).filter(|behind| *behind != id)
                    && let Some(stop) = outbox.lanes.get_mut(behind)
                {
                    stop.held = stop.held.saturating_sub(1);
                }
                delete(outbox, *id);
                count += 1;
            }
            count
        })
        .await
    }

    async fn changes(&self) -> Result<i64, StoreError> {
        self.call("find discards", |outbox, _| outbox.cluster_changes).await
    }

    async fn existing(&self, ids: &[RecordId]) -> Result<Vec<RecordId>, StoreError> {
        self.call("find discards", |outbox, _| {
            ids.iter().copied().filter(|id| outbox.records.get(*id).is_some()).collect()
        })
        .await
    }

    async fn erase(&self, key: &str, dry_run: bool) -> Result<Erased, StoreError> {
        self.call("erase", |outbox, now| {
            let (ids, rows): (Vec<_>, Vec<_>) =
                outbox.records.all().filter(|(_, row)| row.new.key == key).unzip();
            let is_own = |row: &DedupRow| row.owner.as_deref() == Some(key);
            let claims =
                rows.iter().filter(|row| row.lock_owner.is_some()).filter_map(|row| row.next_attempt);
            let archived = outbox.archive.iter().filter(|(_, (row, _))| row.new.key == key);
            let letters = outbox.dead_letters.iter().filter(|(_, letter)| letter.row.new.key == key);
            let mut undelivered = std::collections::BTreeMap::new();
            let open = rows.iter().copied().filter(|row| row.status != Status::Completed);
            for row in open.chain(letters.clone().map(|(_, letter)| &letter.row)) {
                *undelivered.entry(row.new.handler.to_string()).or_default() += 1;
            }
            let others = archived.clone().map(|(id, _)| id).chain(letters.clone().map(|(id, _)| id));
            let erased = Erased {
                records: ids.len() as u64,
                archived: archived.count() as u64,
                dead_letters: letters.count() as u64,
                undelivered,
                newest: ids.iter().chain(others).max().copied(),
                dedup_keys: outbox.dedup_keys.values().filter(|row| is_own(row)).count() as u64,
                claimed_for: claims.max().unwrap_or(now).saturating_duration_since(now),
            };
            if !dry_run {
                ids.into_iter().rev().for_each(|id| delete(outbox, id));
                outbox.archive.retain(|_, (row, _)| row.new.key != key);
                outbox.dead_letters.retain(|_, letter| letter.row.new.key != key);
                outbox.dedup_keys.retain(|_, row| !is_own(row));
            }
            erased
        })
        .await
    }

    async fn marks(
        &self,
        of: History,
        ids: &[RecordId],
    ) -> Result<BTreeMap<RecordId, Undelivered>, StoreError> {
        self.call("marks", |outbox, _| {
            let mark = |id| match of {
                History::Kept => outbox.records.get(id)?.undelivered,
                History::Archive => outbox.archive.get(&id)?.0.undelivered,
            };
            ids.iter().filter_map(|id| Some((*id, mark(*id)?))).collect()
        })
        .await
    }
}

fn delete(outbox: &mut Outbox, id: RecordId) {
    outbox.records.remove(id);
    outbox.starts.remove(&id);
    outbox.resume_lane(id);
    outbox.cluster_changes += 1;
}
