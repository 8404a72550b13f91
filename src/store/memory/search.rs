//! Searches for events, records and keys. In memory they read every row.

use std::cmp::Reverse;

use async_trait::async_trait;
use uuid::Uuid;

use super::{rows::Row, store::MemoryStore};
use crate::{
    model::record::{RecordId, Status, StopReason},
    store::{AdminStore, EventRow, EventTable, Filter, Holdup, SearchStore, Sought, StoppedLane, StoreError},
};

#[async_trait]
impl SearchStore for MemoryStore {
    async fn find_event(&self, table: EventTable, event: Uuid) -> Result<(Vec<EventRow>, bool), StoreError> {
        self.call("find event", |outbox, now| {
            let rows: Vec<(RecordId, &Row)> = match table {
                EventTable::Records => outbox.records.all().collect(),
                EventTable::Archive => outbox.archive.iter().map(|(id, (row, _))| (*id, row)).collect(),
                EventTable::DeadLetters => {
                    outbox.dead_letters.iter().map(|(id, of)| (*id, &of.row)).collect()
                }
            };
            let rows = rows.into_iter().filter(|(_, row)| row.new.event_id == event).take(100);
            let rows = rows.map(|(id, row)| EventRow {
                id,
                lane: row.lane(),
                age: now.saturating_duration_since(row.created),
            });
            (rows.collect(), true)
        })
        .await
    }

    async fn find_archived(&self, id: RecordId) -> Result<Option<EventRow>, StoreError> {
        self.call("find archived", |outbox, now| {
            let (row, _) = outbox.archive.get(&id)?;
            Some(EventRow { id, lane: row.lane(), age: now.saturating_duration_since(row.created) })
        })
        .await
    }

    async fn holdups(&self, records: &[RecordId]) -> Result<Vec<Holdup>, StoreError> {
        self.call("stops", |outbox, now| {
            let of = |record: &RecordId| {
                let stop = outbox.lanes.get(record).filter(|stop| stop.reason != StopReason::Releasing)?;
                Some(Holdup {
                    record: *record,
                    held: stop.held,
                    since: now.saturating_duration_since(stop.waits_since(outbox.records.get(*record))),
                })
            };
            records.iter().filter_map(of).collect()
        })
        .await
    }

    async fn most_held(&self, filter: &Filter, limit: usize) -> Result<(Vec<StoppedLane>, bool), StoreError> {
        let mut lanes = self.stopped_lanes(filter, 0, usize::MAX).await?;
        lanes.sort_by_key(|lane| Reverse(lane.urgency()));
        lanes.truncate(limit);
        Ok((lanes, true))
    }

    async fn in_stage(
        &self,
        sought: Sought,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<RecordId>, StoreError> {
        self.call("records", |outbox, now| {
            let open =
                outbox.records.all().filter(|(id, row)| *id > after && row.status != Status::Completed);
            let matching = open.take_while(|(id, _)| *id <= sought.up_to).filter(|(_, row)| {
                let is_special = row.is_exhausted() || row.wait().is_some_and(|wait| wait.is_deferral());
                let is_sought = row.stage(now) == Some(sought.stage) && (is_special || !sought.is_narrow);
                is_sought && filter.fits(&row.lane())
            });
            matching.take(limit).map(|(id, _)| id).collect()
        })
        .await
    }
}
