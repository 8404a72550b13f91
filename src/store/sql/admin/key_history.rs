//! The records of one key, with one statement per table.

use async_trait::async_trait;

use super::overview::micros;
use crate::{
    model::record::{Status, Undelivered},
    partition::Partition,
    store::{
        HistoryRecord, KeyHistoryStore, KeySearch, RecordOutcome, StoreError, error_in,
        sql::{
            SqlStore,
            dialect::Family,
            driver::{
                Driver,
                Kind::{self, Int, Text},
                Row, Value,
            },
            reused_ids::of_events,
            script::HISTORY_VERSION,
            statements::{fill, safe},
        },
        stage::{stage, wait_of},
    },
};

const CALL: &str = "key history";
/// The archive has the first nine columns, and the dead letters have the first eight.
const COLUMNS: &[Kind] = &[Int, Kind::Uuid, Text, Text, Int, Text, Int, Int, Int, Int, Int, Text];

#[async_trait]
impl<D: Driver> KeyHistoryStore for SqlStore<D> {
    async fn key_records(&self, search: &KeySearch<'_>) -> Result<Vec<HistoryRecord>, StoreError> {
        let partition = Partition::of(search.key).number();
        let of_key = match D::FAMILY {
            // With an equality, the primary key would serve the order too.
            Family::Postgres => format!(
                "partition_no BETWEEN {partition} AND {partition} AND hashtext(record_key) = hashtext($1)"
            ),
            _ => format!("partition_no = {partition}"),
        };
        let version = self.read(CALL, safe(&self.sql.meta), Vec::new(), &[Int]).await?;
        let (index, error) = match version.iter().any(|row| row.int(0) >= HISTORY_VERSION) {
            true => (format!("{}archive_key", self.settings.tables.prefix()), "last_error"),
            false => ("PRIMARY".to_owned(), "NULL"),
        };
        let tokens = [
            ("{named}", index),
            ("{column}", error.to_owned()),
            ("{key}", of_key),
            ("{partitions}", partition.to_string()),
            ("{to}", search.up_to.to_string()),
            ("{matching}", format!("BETWEEN {} AND {}", search.completed.start(), search.completed.end())),
            ("{limit}", search.limit.to_string()),
            of_events::<D>(Some(search.event.as_slice())),
        ];
        // The plans of the fetch connection use indexes whatever the statistics say.
        let read = |sql: &str, keys: usize, columns: usize| {
            let values = vec![Value::from(search.key); keys];
            self.read_on(&self.poll, CALL, fill(sql, &tokens), values, &COLUMNS[..columns])
        };
        // Records move on to the other tables, so in this order none is missed.
        let keys = if D::FAMILY == Family::MySql { 2 } else { 1 };
        let records = read(&self.sql.key_records, keys, COLUMNS.len()).await?;
        let archived = read(&self.sql.key_archived, 1, 9).await?;
        let letters = read(&self.sql.key_dead_letters, 1, 8).await?;
        let archived = archived.iter().filter_map(|row| record(row, RecordOutcome::of(None, mark(row))));
        let letters = letters.iter().filter_map(|row| record(row, RecordOutcome::DeadLetter));
        Ok(records.iter().filter_map(of_any_status).chain(archived).chain(letters).collect())
    }

    async fn has_key_indexes(&self) -> Result<bool, StoreError> {
        Ok(self.missing_key_indexes().await?.is_empty())
    }
}

fn of_any_status(row: &Row) -> Option<HistoryRecord> {
    let (status, is_claimed) = (Status::from_code(row.int(9))?, row.optional_text(11).is_some());
    let due_in = (row.int(10) < 0).then(|| micros(row.int(10).saturating_neg()));
    let wait = wait_of(status, is_claimed, row.optional_text(5).as_deref());
    let stage = stage(status, is_claimed, wait, due_in.is_none());
    let record = record(row, RecordOutcome::of(stage, mark(row)))?;
    Some(HistoryRecord { due_in: due_in.filter(|_| !is_claimed), ..record })
}

fn mark(row: &Row) -> Option<Undelivered> {
    Undelivered::from_code(row.int(8))
}

fn record(row: &Row, outcome: RecordOutcome) -> Option<HistoryRecord> {
    Some(HistoryRecord {
        id: row.int(0),
        event_id: row.uuid(1)?,
        handler: row.text(2).into(),
        record_type: row.text(3),
        outcome,
        attempts: u32::try_from(row.int(4)).unwrap_or(u32::MAX),
        last_error: error_in(row.optional_text(5)),
        age: micros(row.int(6)),
        finished: row.optional_int(7).map(micros),
        due_in: None,
    })
}
