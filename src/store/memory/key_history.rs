//! The records of one key. In memory every row is read.

use async_trait::async_trait;
use tokio::time::Instant;

use super::{rows::Row, store::MemoryStore};
use crate::{
    model::record::{RecordId, Status},
    store::{HistoryRecord, KeyHistoryStore, KeySearch, RecordOutcome, StoreError, error_in},
};

#[async_trait]
impl KeyHistoryStore for MemoryStore {
    async fn key_records(&self, search: &KeySearch<'_>) -> Result<Vec<HistoryRecord>, StoreError> {
        self.call("key history", |outbox, now| {
            let fits = |id: RecordId, row: &Row, is_completed: bool| {
                row.new.key == search.key
                    && search.event.is_none_or(|event| event == row.new.event_id)
                    && if is_completed { search.completed.contains(&id) } else { id <= search.up_to }
            };
            let records =
                outbox.records.all().filter(|(id, row)| fits(*id, row, row.status == Status::Completed));
            let records = records.map(|(id, row)| record(id, row, row.completed, now));
            let archived = outbox.archive.iter().filter(|(id, (row, _))| fits(**id, row, true));
            let archived = archived.map(|(id, (row, at))| record(*id, row, Some(*at), now));
            let letters = outbox.dead_letters.iter().filter(|(id, letter)| fits(**id, &letter.row, false));
            let letters = letters.map(|(id, letter)| HistoryRecord {
                outcome: RecordOutcome::DeadLetter,
                attempts: letter.cause.attempts,
                last_error: error_in(Some(letter.cause.error.clone())),
                ..record(*id, &letter.row, Some(letter.failed), now)
            });
            let tables: [Vec<_>; 3] = [records.collect(), archived.collect(), letters.collect()];
            tables.into_iter().flat_map(|rows| rows.into_iter().rev().take(search.limit)).collect()
        })
        .await
    }

    async fn has_key_indexes(&self) -> Result<bool, StoreError> {
        Ok(true)
    }
}

fn record(id: RecordId, row: &Row, finished: Option<Instant>, now: Instant) -> HistoryRecord {
    let due = row.next_attempt.filter(|at| *at > now && finished.is_none() && row.lock_owner.is_none());
    HistoryRecord {
        id,
        event_id: row.new.event_id,
        record_type: row.new.record_type.to_string(),
        handler: row.new.handler.clone(),
        outcome: RecordOutcome::of(row.stage(now).filter(|_| finished.is_none()), row.undelivered),
        age: now.saturating_duration_since(row.created),
        finished: finished.map(|at| now.saturating_duration_since(at)),
        due_in: due.map(|at| at - now),
        attempts: row.attempts,
        last_error: error_in(row.last_error.clone()),
    }
}
