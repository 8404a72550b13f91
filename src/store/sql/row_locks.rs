//! Finds locked rows without waiting for them: a plain read returns such a row, and `FOR UPDATE SKIP LOCKED` does not.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    driver::{Driver, Kind},
    statements::{Statements, fill, list},
};
use crate::model::record::RecordId;

/// MySQL scans the table for a much longer list.
const IDS_PER_STATEMENT: usize = 5_000;

/// Those of the records that another transaction has locked.
pub(super) async fn locked_records<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    ids: &[RecordId],
) -> Result<BTreeSet<RecordId>, sqlx::Error> {
    let mut locked = BTreeSet::new();
    for ids in ids.chunks(IDS_PER_STATEMENT) {
        let mut skipped = BTreeSet::from_iter(ids.iter().copied());
        let unlocked = fill(&sql.unlocked_records, &[("{ids}", list(ids.iter().copied()))]);
        for row in D::query_text(conn, unlocked, &[Kind::Int]).await? {
            skipped.remove(&row.int(0));
        }
        if !skipped.is_empty() {
            let existing = fill(&sql.existing, &[("{ids}", list(skipped))]);
            locked.extend(D::query_text(conn, existing, &[Kind::Int]).await?.iter().map(|row| row.int(0)));
        }
    }
    Ok(locked)
}

/// Those of the records that have stopped a lane whose row is locked. The stop of a group has several rows.
pub(super) async fn locked_stops<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    ids: &[RecordId],
) -> Result<BTreeSet<RecordId>, sqlx::Error> {
    let mut skipped = BTreeMap::<RecordId, i64>::new();
    for ids in ids.chunks(IDS_PER_STATEMENT) {
        let ids = [("{ids}", list(ids.iter().copied()))];
        for (read, count) in [(&sql.unlocked_lanes, -1), (&sql.lanes_of, 1)] {
            for row in D::query_text(conn, fill(read, &ids), &[Kind::Int; 2]).await? {
                *skipped.entry(row.int(1)).or_default() += count;
            }
        }
    }
    Ok(skipped.into_iter().filter(|(_, rows)| *rows > 0).map(|(id, _)| id).collect())
}
