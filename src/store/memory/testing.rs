//! The calls behind the helpers for users' tests.

use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

use super::{admin::failed_record, rows::Row, store::MemoryStore};
use crate::{
    model::record::{Status, Wait},
    store::{FailedRecord, StoreError, TestingStore},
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
            let waiting = outbox
                .records
                .all()
                .filter(|(_, row)| row.wait().is_some_and(|wait| wait != Wait::NoHandler));
            for id in waiting.map(|(id, _)| id).collect::<Vec<_>>() {
                outbox.records.change(id, |row| row.next_attempt = Some(now));
            }
        })
        .await
    }

    async fn skip_delays(&self, within: Duration) -> Result<(), StoreError> {
        self.call("skip delays", |outbox, now| {
            let delayed = outbox.records.all().filter(|(id, row)| {
                row.stage(now) == Some(Stage::Scheduled)
                    && row.next_attempt.is_some_and(|at| at - now <= within)
                    && !outbox.cancelling.contains(id)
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

    async fn shorten_waits(&self, by: Duration, beyond: Duration) -> Result<(), StoreError> {
        self.call("shorten waits", |outbox, now| {
            let waiting = outbox.records.all().filter(|(_, row)| {
                row.status == Status::Delayed
                    && row.lock_owner.is_none()
                    && row.next_attempt > Some(now + beyond)
            });
            for id in Vec::from_iter(waiting.map(|(id, _)| id)) {
                outbox
                    .records
                    .change(id, |row| row.next_attempt = row.next_attempt.map(|at| earlier(at, by, now)));
            }
        })
        .await
    }

    async fn age_records(&self, by: Duration) -> Result<(), StoreError> {
        self.call("age records", |outbox, now| {
            let unfinished = outbox.records.all().filter(|(_, row)| row.status != Status::Completed);
            for id in Vec::from_iter(unfinished.map(|(id, _)| id)) {
                outbox.records.change(id, |row| {
                    let times =
                        row.expires.iter_mut().chain(&mut row.failing_since).chain([&mut row.created]);
                    times.for_each(|at| *at = earlier(*at, by, now));
                });
            }
            outbox.dedup_keys.values_mut().for_each(|row| row.created = earlier(row.created, by, now));
        })
        .await
    }
}

/// On Windows, an instant cannot precede the system's boot.
fn earlier(at: Instant, by: Duration, now: Instant) -> Instant {
    at.checked_sub(by).unwrap_or(at.min(now))
}
