//! Lists and repairs of held records.

use async_trait::async_trait;

use super::{admin::failed_record, outbox::Outbox, rows::Row, store::MemoryStore};
use crate::{
    model::record::{RecordId, Status},
    store::{FailedRecord, Filter, HeldStore, Repair, StoreError},
    telemetry::backlog::Stage,
};

#[async_trait]
impl HeldStore for MemoryStore {
    async fn held_ids(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<RecordId>, StoreError> {
        self.call("held ids", |outbox, _| {
            let held = outbox.records.all().filter(|(id, row)| *id > after && is_held(row));
            held.filter(|(_, row)| filter.fits(&row.lane())).take(limit).map(|(id, _)| id).collect()
        })
        .await
    }

    async fn held(&self, ids: &[RecordId]) -> Result<Vec<FailedRecord>, StoreError> {
        self.call("held", |outbox, now| {
            let held = outbox.records.all().filter(|(id, row)| is_held(row) && ids.contains(id));
            held.map(|(id, row)| failed_record(id, row, now)).collect()
        })
        .await
    }

    async fn repair_held(&self, ids: &[RecordId], repair: &Repair) -> Result<usize, StoreError> {
        self.call("repair", |outbox, _| {
            let with_stop = |id: &RecordId| {
                let lane = outbox.records.get(*id).filter(|row| is_held(row))?.lane();
                let behind = *outbox.stopped_by.get(&lane).unwrap_or(id);
                Some((*id, behind))
            };
            let records: Vec<_> = ids.iter().filter_map(with_stop).collect();
            records.iter().for_each(|(id, behind)| apply(outbox, *id, *behind, repair));
            outbox.cluster_changes += i64::from(records.iter().any(|(id, behind)| id == behind));
            records.len()
        })
        .await
    }
}

pub(super) fn is_held(row: &Row) -> bool {
    // Any time will do.
    row.stage(row.created) == Some(Stage::Held)
}

pub(super) fn apply(outbox: &mut Outbox, id: RecordId, behind: RecordId, repair: &Repair) {
    if let Repair::Replace(payload) = repair {
        outbox.records.change(id, |row| row.new.payload.clone_from(payload));
    }
    if *repair == Repair::Discard {
        outbox.records.remove(id);
        if let Some(stop) = outbox.lanes.get_mut(&behind).filter(|_| id != behind) {
            stop.held = stop.held.saturating_sub(1);
        }
    }
    if id == behind {
        outbox.records.change(id, |row| (row.status, row.next_attempt) = (Status::Pending, None));
        outbox.resume_lane(id);
    }
}
