//! Replaces the payloads of an event's records together.

use tokio::time::Instant;

use super::{admin::repair_failed, held, outbox::Outbox};
use crate::{
    model::record::{RecordId, Status},
    store::Repair,
};

pub(super) fn replace(
    outbox: &mut Outbox,
    ids: &[RecordId],
    retrying: &[RecordId],
    payload: &[u8],
    now: Instant,
) -> Vec<RecordId> {
    // Repairing one can release another, so all are sorted first.
    let (mut failed, mut held, mut waiting) = (Vec::new(), Vec::new(), Vec::new());
    for (id, row) in ids.iter().filter_map(|id| Some((*id, outbox.records.get(*id)?))) {
        match row.status {
            Status::Failed => failed.push(id),
            _ if held::is_held(row) => held.push((id, *outbox.stopped_by.get(&row.lane()).unwrap_or(&id))),
            Status::Delayed if row.lock_owner.is_none() && row.next_attempt > Some(now) => waiting.push(id),
            _ => {}
        }
    }
    let repair = Repair::Replace(payload.to_vec());
    held.iter().for_each(|(id, behind)| held::apply(outbox, *id, *behind, &repair));
    failed.retain(|id| repair_failed(outbox, *id, &repair, now));
    outbox.cluster_changes += i64::from(!failed.is_empty() || held.iter().any(|(id, behind)| id == behind));
    for id in &waiting {
        outbox.records.change(*id, |row| row.new.payload = payload.to_vec());
    }
    for id in waiting.iter().filter(|id| retrying.contains(id)) {
        outbox.records.change(*id, |row| row.next_attempt = Some(now));
        if outbox.records.get(*id).is_some_and(|row| row.failing_since.is_some()) {
            outbox.records.restart_wait(*id, now);
        }
    }
    [failed, held.into_iter().map(|(id, _)| id).collect(), waiting].concat()
}
