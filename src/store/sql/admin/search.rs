//! Bounded searches for events, records and keys.

use async_trait::async_trait;
use uuid::Uuid;

use super::overview::{Page, lane, micros, of_filter};
use crate::{
    model::record::RecordId,
    store::{
        AdminStore, EventRow, EventTable, Filter, Holdup, RANKED, SEARCHED_FOR_EVENT, SearchStore, Sought,
        StoppedLane, StoreError,
        sql::{
            SqlStore,
            driver::{
                Driver,
                Kind::{Int, Text},
            },
            records::numbers,
            reused_ids::of_events,
            statements::{fill, filled, list},
        },
    },
};

/// The rows that one statement searches for an event.
const WINDOW: usize = 25_000;
/// How many failed records are searched for an event that is older than the newest rows.
const FAILED: usize = 10_000;

#[async_trait]
impl<D: Driver> SearchStore for SqlStore<D> {
    async fn find_event(&self, table: EventTable, event: Uuid) -> Result<(Vec<EventRow>, bool), StoreError> {
        let name = match table {
            EventTable::DeadLetters => {
                return Ok((self.rows_of(&self.sql.event_dead_letters, Some(event)).await?, true));
            }
            EventTable::Records => ("{table}", "record".to_owned()),
            EventTable::Archive => ("{table}", "archive".to_owned()),
        };
        let among = |ids: String| filled(&self.sql.event_records, &[name.clone(), ("{matching}", ids)]);
        let (mut found, mut to) = (Vec::new(), RecordId::MAX);
        for _ in 0..SEARCHED_FOR_EVENT / WINDOW {
            let bounds = [name.clone(), ("{to}", to.to_string()), ("{limit}", WINDOW.to_string())];
            let window =
                self.by_index("find event", fill(&self.sql.event_window, &bounds), &[Int, Int]).await?;
            let (rows, from) = window.first().map_or((0, 0), |row| (row.int(0), row.int(1)));
            if rows > 0 {
                found.extend(self.rows_of(&among(format!("id BETWEEN {from} AND {to}")), Some(event)).await?);
            }
            if rows < WINDOW as i64 {
                return Ok((found, true));
            }
            to = from.saturating_sub(1);
        }
        if table == EventTable::Records {
            let older = self.failed_ids(&Filter::all(), 0, FAILED).await?.into_iter().filter(|id| *id <= to);
            found.extend(self.rows_of(&among(format!("id IN ({})", list(older))), Some(event)).await?);
        }
        Ok((found, false))
    }

    async fn find_archived(&self, id: RecordId) -> Result<Option<EventRow>, StoreError> {
        let tokens = [("{table}", "archive".to_owned()), ("{matching}", format!("id = {id}"))];
        Ok(self.rows_of(&filled(&self.sql.event_records, &tokens), None).await?.pop())
    }

    async fn holdups(&self, records: &[RecordId]) -> Result<Vec<Holdup>, StoreError> {
        let sql = fill(&self.sql.stops_of_records, &[("{ids}", list(records.iter().copied()))]);
        let rows = self.by_index("stops", sql, &[Int; 3]).await?;
        let stops = rows.iter().map(|row| Holdup {
            record: row.int(0),
            held: row.int(1) as u64,
            since: micros(row.int(2)),
        });
        Ok(stops.collect())
    }

    async fn most_held(&self, filter: &Filter, limit: usize) -> Result<(Vec<StoppedLane>, bool), StoreError> {
        let (matching, values) = of_filter(filter, &D::DIALECT, "", Vec::new());
        let tokens = [
            ("{matching}", matching),
            ("{partitions}", numbers(filter.partitions())),
            ("{candidates}", RANKED.to_string()),
            ("{limit}", limit.to_string()),
        ];
        let records = self.read("most held", fill(&self.sql.most_held, &tokens), values, &[Int]).await?;
        let of_records = format!("l.record_id IN ({})", list(records.iter().map(|row| row.int(0))));
        let lanes = self.stopped_lanes_among(Page { filter, after: 0, limit }, Some(of_records)).await?;
        let window =
            fill(&self.sql.lane_window, &[("{from}", "0".to_owned()), ("{limit}", (RANKED + 1).to_string())]);
        let window = self.read("most held", window, Vec::new(), &[Int; 2]).await?;
        Ok((lanes, window.first().is_none_or(|row| row.int(0) <= RANKED as i64)))
    }

    async fn in_stage(
        &self,
        sought: Sought,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<RecordId>, StoreError> {
        self.list_stage(sought, Page { filter, after, limit }).await
    }
}

impl<D: Driver> SqlStore<D> {
    async fn rows_of(&self, sql: &str, event: Option<Uuid>) -> Result<Vec<EventRow>, StoreError> {
        let sql = fill(sql, &[of_events::<D>(event.as_ref().map(std::slice::from_ref))]);
        let rows = self.by_index("find event", sql, &[Int, Int, Text, Text, Int]).await?;
        let rows = rows.iter().filter_map(|row| {
            Some(EventRow { id: row.int(0), lane: lane(row, 1)?, age: micros(row.int(4)) })
        });
        Ok(rows.collect())
    }
}
