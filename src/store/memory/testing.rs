//! The calls behind the helpers for users' tests.

use async_trait::async_trait;

use super::{admin::failed_record, rows::Row, store::MemoryStore};
use crate::{
    model::record::Status,
    store::{FailedRecord, NO_HANDLER, StoreError, TestingStore},
    telemetry::backlog::Stage,
};

#[async_trait]
impl TestingStore for MemoryStore {
    async fn unfinished(&self, limit: usize) -> Result<Vec<FailedRecord>, StoreError> {
        self.call("unfinished", |outbox, now| {
            let rows = outbox.records.all().filter(|(_, row)| row.status != Status::Completed);
            rows.take(limit).map(|(id, row)| failed_record(id, row, now)).collect()
        })
        .await
    }

    async fn has_work(&self) -> Result<bool, StoreError> {
        self.call("has work", |outbox, now| {
            outbox.records.all().any(|(_, row)| match row.status {
                Status::Delayed => row.lock_owner.is_some() || row.next_attempt.is_some_and(|at| at <= now),
                status => status == Status::Pending,
            })
        })
        .await
    }

    async fn skip_backoff(&self) -> Result<(), StoreError> {
        self.call("skip back-off", |outbox, now| {
            let waiting = outbox.records.all().filter(|(_, row)| {
                let has_failed = row.last_error.as_deref().is_some_and(|error| error != NO_HANDLER);
                row.status == Status::Delayed && row.lock_owner.is_none() && has_failed
            });
            for id in waiting.map(|(id, _)| id).collect::<Vec<_>>() {
                outbox.records.change(id, |row| row.next_attempt = Some(now));
            }
        })
        .await
    }

    async fn skip_delays(&self) -> Result<(), StoreError> {
        self.call("skip delays", |outbox, now| {
            let delayed = outbox.records.all().filter(|(id, row)| {
                row.stage(now) == Some(Stage::Scheduled) && !outbox.cancelling.contains(id)
            });
            let mut in_order: Vec<_> = delayed.map(|(id, row)| (row.next_attempt, id)).collect();
            in_order.sort_unstable();
            // Workers take a key's records by id, so only new ids keep the order of the due times.
            for (_, id) in in_order {
                let Some(row) = outbox.records.remove(id) else { continue };
                let id = outbox.draw_id();
                outbox.records.insert(id, Row { status: Status::Pending, next_attempt: None, ..row });
            }
        })
        .await
    }
}
