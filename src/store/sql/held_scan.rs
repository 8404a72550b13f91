//! Finds the held records of lanes on InnoDB, whose only index lists those of a whole partition, in id order.
//!
//! One pass over a partition serves all its lanes. It begins at the first stopping record, because held records are
//! nearly always newer, and so passes by the backlog of keys that stopped long ago. The counts in the rows of the lanes
//! show whether an older record is missing.

use std::collections::{BTreeMap, BTreeSet};

use sqlx::AssertSqlSafe;

use super::{
    driver::{Driver, Kind},
    statements::{Statements, fill, filled, here, list},
};
use crate::model::record::RecordId;

/// The most held records of a partition that one pass reads. Beyond them, its lanes are released in steps.
pub(super) const LONGEST_PASS: usize = 20_000;

/// A stop whose held records are wanted.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    pub(super) partition: i64,
    pub(super) record: RecordId,
    /// The number of records behind it.
    pub(super) held: usize,
}

/// The held records of each stop, by its record. Stops in a partition with too many held records are missing.
pub(super) async fn find<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    stops: &[Wanted],
) -> Result<BTreeMap<RecordId, Vec<RecordId>>, sqlx::Error> {
    let mut found = pass::<D>(conn, sql, stops, |stop| stop.record).await?;
    let is_short = |stop: &&Wanted| {
        let behind = |ids: &Vec<RecordId>| ids.iter().filter(|id| **id != stop.record).count();
        found.get(&stop.record).is_some_and(|ids| behind(ids) < stop.held)
    };
    let short = Vec::from_iter(stops.iter().filter(is_short).copied());
    short.iter().for_each(|stop| drop(found.remove(&stop.record)));
    found.extend(pass::<D>(conn, sql, &short, |_| RecordId::MIN + 1).await?);
    Ok(found)
}

async fn pass<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    stops: &[Wanted],
    first_id: impl Fn(&Wanted) -> RecordId,
) -> Result<BTreeMap<RecordId, Vec<RecordId>>, sqlx::Error> {
    let mut starts = BTreeMap::new();
    for stop in stops {
        let start = starts.entry(stop.partition).or_insert(RecordId::MAX);
        *start = first_id(stop).min(*start);
    }
    let crowded = crowded::<D>(conn, sql, &starts).await?;
    starts.retain(|partition, _| !crowded.contains(partition));
    let stops = stops.iter().filter(|stop| starts.contains_key(&stop.partition));
    let mut found: BTreeMap<_, _> = stops.map(|stop| (stop.record, Vec::new())).collect();
    if !found.is_empty() {
        let ranges = Vec::from_iter(starts.iter().map(range)).join(" OR ");
        let values = [("{matching}", ranges), ("{ids}", list(found.keys().copied()))];
        for row in D::query_text(conn, fill(here(&sql.held_behind_stops)?, &values), &[Kind::Int; 2]).await? {
            found.entry(row.int(1)).or_default().push(row.int(0));
        }
    }
    Ok(found)
}

/// The partitions with too many held records for one pass, from the given id of each on.
pub(super) async fn crowded<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    starts: &BTreeMap<i64, RecordId>,
) -> Result<BTreeSet<i64>, sqlx::Error> {
    if starts.is_empty() {
        return Ok(BTreeSet::new());
    }
    let one = filled(here(&sql.crowded)?, &[("{limit}", LONGEST_PASS.to_string())]);
    let all = Vec::from_iter(starts.iter().map(|start| filled(&one, &[("{matching}", range(start))])));
    let rows = D::query_text(conn, AssertSqlSafe(all.join(" UNION ALL ").into()), &[Kind::Int]).await?;
    Ok(rows.iter().map(|row| row.int(0)).collect())
}

fn range((partition, from): (&i64, &RecordId)) -> String {
    format!("h.partition_no = {partition} AND h.status = 3 AND h.next_attempt_at IS NULL AND h.id >= {from}")
}
