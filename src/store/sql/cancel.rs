//! Cancelling: deletes records that are not due yet, on the connection of the user.
//!
//! A cancel locks the records first and then reads the clock. A fetch reads the clock first and then leaves
//! out locked records ([`still_due`]). If the time of a record comes meanwhile, either the cancel finds the
//! record due, or the fetch finds it locked until the end of the cancelling transaction.
//!
//! The due times of an event's records differ, because each insert reads the clock. The earliest decides for all.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use super::{
    connection::call::{begin, commit},
    dialect::Family,
    driver::{Driver, Kind, Row, Value},
    epoch,
    insert::{Producer, key_value, partition_value, uuid_value},
    statements::{Statements, fill, filled, here, list},
    wire::Wire,
};
use crate::{
    model::record::{Cancel, Named, Record, RecordId, Waiting},
    partition::Partition,
    store::cancelling::Cancelling,
};

/// Cancels the records and frees their dedup keys. Returns the number of records.
pub(super) async fn cancel_records<D: Driver>(
    conn: &mut dyn Wire,
    producer: &Producer,
    cancel: &Cancel,
) -> Result<u64, sqlx::Error> {
    let sql = producer.statements::<D>(conn).await?;
    let skipping = if matches!(cancel.named, Named::ReplacedBy(..)) { " SKIP LOCKED" } else { "" };
    match D::FAMILY {
        // One statement cancels, and frees the dedup keys that are not shared.
        Family::Postgres => {
            let (text, values) = naming::<D>(&sql.cancel.replace("{extra}", skipping), cancel);
            let cancelled = conn.query(text, values, &[Kind::Text, Kind::Text]).await?;
            replace_shared_keys(conn, sql, &cancelled).await?;
            Ok(cancelled.len() as u64)
        }
        // Finds and locks the records, then deletes those that are not due at that moment.
        Family::MySql => {
            let (find, values) = naming::<D>(here(&sql.find_cancelled)?, cancel);
            let mut found = conn.query(find, values, &[Kind::Int, Kind::Text, Kind::Text]).await?;
            if found.is_empty() {
                return Ok(0);
            }
            let ids = [("{ids}", list(found.iter().map(|row| row.int(0))))];
            let lock = Arc::from(filled(&sql.lock_records, &ids) + skipping);
            let locked = ids_of(conn, &lock).await?;
            if locked.is_empty() {
                return Ok(0);
            }
            let delete = filled(&sql.cancel, &[("{ids}", list(locked.iter().copied()))]);
            let cancelled = conn.execute(delete.into(), Vec::new()).await?;
            if cancelled == 0 {
                return Ok(0);
            }
            if cancelled < found.len() as u64 {
                // Another transaction has cancelled some of the events since the snapshot, or they have become due.
                let left = ids_of(conn, &lock).await?;
                found.retain(|row| locked.contains(&row.int(0)) && !left.contains(&row.int(0)));
            }
            free_dedup_keys(conn, sql, &found, 1).await?;
            Ok(cancelled)
        }
        Family::Sqlite => {
            let (delete, values) = naming::<D>(&sql.cancel, cancel);
            let cancelled = conn.query(delete, values, &[Kind::Text, Kind::Text]).await?;
            free_dedup_keys(conn, sql, &cancelled, 0).await?;
            Ok(cancelled.len() as u64)
        }
    }
}

/// Since when events of this type and key have been waiting that can be cancelled. It locks no row.
pub(super) async fn waiting_since<D: Driver>(
    conn: &mut dyn Wire,
    producer: &Producer,
    (key, record_type): (&str, &str),
) -> Result<Option<Waiting>, sqlx::Error> {
    let sql = Arc::clone(&producer.statements::<D>(conn).await?.waiting_since);
    let values =
        vec![partition_value(D::FAMILY, Partition::of(key)), key_value(D::FAMILY, key), record_type.into()];
    let rows = conn.query(sql, values, &[Kind::Int, Kind::Int]).await?;
    let first = rows.iter().filter_map(|row| Some((row.optional_int(0)?, row.int(1)))).min();
    Ok(first.map(|(since, now)| Waiting { since: epoch::after(since), now: epoch::after(now) }))
}

/// The ids in the first column of a query's rows.
async fn ids_of(conn: &mut dyn Wire, query: &Arc<str>) -> Result<BTreeSet<RecordId>, sqlx::Error> {
    let rows = conn.query(Arc::clone(query), Vec::new(), &[Kind::Int]).await?;
    Ok(rows.iter().map(|row| row.int(0)).collect())
}

/// A statement that finds the records to cancel, with its parameters.
fn naming<D: Driver>(sql: &str, cancel: &Cancel) -> (Arc<str>, Vec<Value>) {
    let mut values = vec![partition_value(D::FAMILY, cancel.partition), key_value(D::FAMILY, &cancel.key)];
    let (column, name) = match &cancel.named {
        Named::Event(event_id) => ("event_id".to_owned(), uuid_value(D::FAMILY, *event_id)),
        Named::DedupKey(dedup_key) => ("dedup_key".to_owned(), key_value(D::FAMILY, dedup_key)),
        Named::Type(record_type) | Named::ReplacedBy(_, record_type) => {
            ("record_type".to_owned(), (*record_type).into())
        }
    };
    let [third, fourth] = [3, 4].map(|number| D::DIALECT.parameter(number));
    let condition = match cancel.named {
        Named::ReplacedBy(own, _) => {
            values.push(uuid_value(D::FAMILY, own));
            format!("event_id <> {third} AND {column} = {fourth}")
        }
        _ => format!("{column} = {third}"),
    };
    values.push(name);
    (filled(sql, &[("{named}", condition)]).into(), values)
}

/// The dedup keys of cancelled records, each with the time of its latest record and their number. The keys are in this column
/// of `rows`, the times in the next one, as text.
fn dedup_keys(rows: &[Row], column: usize) -> BTreeMap<String, (String, usize)> {
    let mut keys: BTreeMap<String, (String, usize)> = BTreeMap::new();
    for row in rows {
        if let Some(dedup_key) = row.optional_text(column) {
            let (latest, count) = keys.entry(dedup_key).or_default();
            *count += 1;
            // The texts of times have one width.
            *latest = std::mem::take(latest).max(row.text(column + 1));
        }
    }
    keys
}

/// Frees the dedup keys of cancelled records, unless other events share them.
async fn free_dedup_keys(
    conn: &mut dyn Wire,
    sql: &Statements,
    rows: &[Row],
    column: usize,
) -> Result<(), sqlx::Error> {
    let free_up_to = |count: usize| filled(&sql.free_dedup_key, &[("{returned}", count.to_string())]).into();
    for (dedup_key, (created, count)) in dedup_keys(rows, column) {
        let values: Vec<Value> = vec![dedup_key.into(), created.into()];
        if conn.execute(free_up_to(count), values.clone()).await? == 0 {
            let keep = filled(&sql.keep_shared, &[("{returned}", count.to_string())]);
            conn.execute(keep.into(), values.clone()).await?;
            // At READ COMMITTED the first delete has kept no lock, so the other events may have been cancelled since.
            conn.execute(free_up_to(0), values).await?;
        }
    }
    Ok(())
}

/// Counts cancelled records against their shared dedup keys, on PostgreSQL.
async fn replace_shared_keys(conn: &mut dyn Wire, sql: &Statements, rows: &[Row]) -> Result<(), sqlx::Error> {
    for (dedup_key, (created, count)) in dedup_keys(rows, 0) {
        let keep = Arc::from(filled(&sql.keep_shared, &[("{returned}", count.to_string())]));
        let (values, mut missed) = (vec![dedup_key.into(), created.into()], None);
        // Each repeat follows the commit of another cancel. A row that is missed twice is protected by a policy or a trigger.
        while let Some(row) = conn.query(Arc::clone(&keep), values.clone(), &[Kind::Text]).await?.pop()
            && missed != row.optional_text(0)
        {
            missed = row.optional_text(0);
        }
    }
    Ok(())
}

/// Leaves out those due records that were never tried and that another transaction has cancelled or is about
/// to, and those that wait for them. Returns the remaining records, and the ids of the others. Only the `doubtful` ones are
/// checked.
pub(super) async fn still_due<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    (records, doubtful): (Vec<Arc<Record>>, HashSet<RecordId>),
    cancelling: &mut Cancelling,
) -> Result<(Vec<Arc<Record>>, Vec<RecordId>), sqlx::Error> {
    let untried = records.iter().filter(|record| record.failures() == 0);
    let mut gone: HashSet<RecordId> =
        untried.map(|record| record.delivery.id).filter(|id| doubtful.contains(id)).collect();
    if !gone.is_empty() {
        unlocked_due::<D>(conn, sql, &gone).await?.iter().for_each(|row| _ = gone.remove(&row.int(0)));
    }
    let (left, others): (Vec<_>, Vec<_>) =
        records.into_iter().partition(|record| cancelling.admits(record, gone.contains(&record.delivery.id)));
    Ok((left, others.iter().map(|record| record.delivery.id).collect()))
}

async fn unlocked_due<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    ids: &HashSet<RecordId>,
) -> Result<Vec<Row>, sqlx::Error> {
    let sql = fill(&sql.still_due, &[("{ids}", list(ids.iter().copied()))]);
    // A database without row locks has one writer: beginning to write waits for the cancel.
    let one_writer = D::DIALECT.has_one_writer();
    if one_writer {
        begin::<D>(conn).await?;
    }
    let found = D::query_text(conn, sql, &[Kind::Int]).await?;
    if one_writer {
        commit::<D>(conn).await?;
    }
    Ok(found)
}
