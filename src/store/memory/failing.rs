//! For how long records have been failing.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use async_trait::async_trait;

use super::store::MemoryStore;
use crate::{
    model::record::{RecordId, Status},
    store::{FailingStore, Handlers, StoreError},
};

#[async_trait]
impl FailingStore for MemoryStore {
    async fn failing_for(
        &self,
        ids: &[RecordId],
    ) -> Result<Option<BTreeMap<RecordId, Duration>>, StoreError> {
        self.call("failing for", |outbox, now| {
            Some(
                ids.iter()
                    .filter_map(|id| Some((*id, now - outbox.records.get(*id)?.failing_since?)))
                    .collect(),
            )
        })
        .await
    }

    async fn longest_failing(
        &self,
        handlers: &Handlers,
        due_within: Duration,
        limit: usize,
    ) -> Result<Vec<Duration>, StoreError> {
        self.call("longest failing", |outbox, now| {
            let rows = outbox.records.all().map(|(_, row)| row);
            let due = rows.filter(|row| row.next_attempt.is_some_and(|at| at - now <= due_within));
            let own = due.filter(|row| handlers.include(&row.new.handler));
            let mut times = Vec::from_iter(own.filter_map(|row| Some(now - row.failing_since?)));
            times.sort_unstable_by_key(|time| Reverse(*time));
            times.truncate(limit);
            times
        })
        .await
    }

    async fn still_waiting(&self, ids: &[RecordId]) -> Result<Vec<RecordId>, StoreError> {
        self.call("still waiting", |outbox, _| {
            let waits = |id: &RecordId| {
                outbox.records.get(*id).is_some_and(|row| row.is_open() || row.status == Status::Held)
            };
            ids.iter().copied().filter(waits).collect()
        })
        .await
    }
}
