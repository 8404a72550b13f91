//! Reads stopped lanes, a limited number per statement.

use serde_json::json;

use super::{
    SqlStore,
    connection::call::query,
    dialect::Family,
    driver::{Driver, Kind, Row, Value},
    records::numbers,
    statements::{fill, safe},
    wire::{Native, Wire},
};
use crate::{
    model::{
        name::Name,
        record::{Addressee, Lane, Stop, StopReason},
    },
    partition::{Partition, PartitionSet},
    store::StoreError,
};

const KINDS: &[Kind] =
    &[Kind::Int, Kind::Text, Kind::Text, Kind::Text, Kind::Int, Kind::Text, Kind::Int, Kind::Text];
const KEYS_PER_STATEMENT: usize = 1_000;

impl<D: Driver> SqlStore<D> {
    pub(super) async fn read_first_stops(
        &self,
        partitions: PartitionSet,
        limit: usize,
    ) -> Result<(Vec<Stop>, PartitionSet), StoreError> {
        let mut rows = self.page_of_stops(partitions, None, limit).await?;
        let Some(last) = rows.last().filter(|_| rows.len() >= limit).map(|row| row.int(0)) else {
            return Ok((stops(&rows), partitions));
        };
        let up_to =
            |last| partitions.iter().filter(|partition| i64::from(partition.number()) <= last).collect();
        if rows[0].int(0) < last {
            rows.retain(|row| row.int(0) < last);
            return Ok((stops(&rows), up_to(last - 1)));
        }
        // One partition fills the page. Its last key may have more rows, so the next page begins with that key.
        let (one, mut limit, mut all) = (Partition::new(last).into_iter().collect(), limit, Vec::new());
        while let Some(key) = rows.last().filter(|_| rows.len() >= limit).map(|row| row.text(1)) {
            rows.retain(|row| row.text(1) != key);
            limit *= if rows.is_empty() { 2 } else { 1 };
            all.extend(stops(&rows));
            rows = self.page_of_stops(one, Some(key), limit).await?;
        }
        all.extend(stops(&rows));
        Ok((all, up_to(last)))
    }

    async fn page_of_stops(
        &self,
        partitions: PartitionSet,
        from: Option<String>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let matching = from.as_ref().map(|_| format!(" AND l.record_key >= {}", D::DIALECT.parameter(1)));
        let lists = [
            ("{partitions}", numbers(partitions)),
            ("{matching}", matching.unwrap_or_default()),
            ("{limit}", limit.to_string()),
        ];
        let key = |key: String| {
            if D::FAMILY == Family::MySql { Value::Bytes(key.into_bytes()) } else { key.into() }
        };
        self.read_patiently("stops", async {
            let mut conn = self.poll.borrow().await?;
            let (sql, values) = (fill(&self.sql.stops, &lists).0, Vec::from_iter(from.map(key)));
            let rows = Native::<D>(&mut conn).query(sql, values, KINDS).await?;
            conn.keep();
            Ok(rows)
        })
        .await
    }

    pub(super) async fn read_stops_of(&self, keys: &[(Partition, Name)]) -> Result<Vec<Stop>, StoreError> {
        let element = |(partition, key): &(Partition, Name)| {
            let key: String =
                if D::FAMILY == Family::MySql { hex::encode(key.as_bytes()) } else { key.to_string() };
            json!({ "p": partition.number(), "k": key })
        };
        let mut all = Vec::new();
        for keys in keys.chunks(KEYS_PER_STATEMENT) {
            let list = serde_json::Value::from_iter(keys.iter().map(element)).to_string();
            let read = self.read_patiently("stops", async {
                let mut conn = self.poll.borrow().await?;
                let rows =
                    query::<D>(&mut conn, safe(&self.sql.stops_by_key), vec![list.into()], KINDS).await?;
                conn.keep();
                Ok(rows)
            });
            all.extend(stops(&read.await?));
        }
        Ok(all)
    }
}

fn stops(rows: &[Row]) -> Vec<Stop> {
    let stop = |row: &Row| {
        let (key, handler) = (row.text(1).into(), row.text(2).into());
        let lane = Lane { partition: Partition::new(row.int(0))?, key, handler };
        let reason = StopReason::parse(&row.text(3))?;
        Some(Stop {
            lane,
            reason,
            record: row.int(4),
            addressee: row
                .optional_text(5)
                .map(|id| Addressee { handler: id.into(), record_type: row.text(7).into() }),
            released_to: row.int(6),
        })
    };
    rows.iter().filter_map(stop).collect()
}
