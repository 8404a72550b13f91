//! Lanes that go on: their held records become pending again, at once or, if they are many, in steps.
//!
//! A million held records cannot return within one call, and would delay the records of all other lanes. The
//! row of such a lane therefore stays, with the reason `releasing` and the id up to which records have
//! returned. The owner of the partition returns the next records when it has fetched most of the returned
//! ones.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    dialect::Family,
    driver::{Driver, Kind, Row},
    statements::{Statements, fill, filled, list, together},
};
use crate::{
    model::record::{RecordId, StopReason},
    store::{RETURNED_AT_ONCE, RETURNED_BY_A_STEP},
};

/// The rows that a step reads on a database without an index of the held records per lane (MySQL).
const READ_BY_A_STEP: usize = 5_000;

/// A stop: the rows of `outbox_lane` that name one record, one row per handler of its group.
pub(super) struct StoppedRow {
    partition: i64,
    pub(super) record: RecordId,
    in_steps: bool,
    pub(super) releasing: bool,
    pub(super) released_to: RecordId,
}

/// The stops of these records, after the statement `first` in the same round trip.
pub(super) async fn lanes_of<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    first: Option<String>,
    records: impl IntoIterator<Item = RecordId>,
) -> Result<Vec<StoppedRow>, sqlx::Error> {
    const KINDS: &[Kind] = &[Kind::Int, Kind::Int, Kind::Int, Kind::Text, Kind::Int];
    let lists = [("{ids}", list(records)), ("{limit}", RETURNED_AT_ONCE.to_string())];
    let text = together(first.into_iter().chain([filled(&sql.lanes_of, &lists)]));
    let mut stops = BTreeMap::new();
    for row in D::query_text(conn, text, KINDS).await? {
        let stop = stops.entry(row.int(1)).or_insert_with(|| StoppedRow {
            partition: row.int(0),
            record: row.int(1),
            in_steps: false,
            releasing: row.text(3) == StopReason::Releasing.as_str(),
            released_to: row.int(4),
        });
        stop.in_steps |= row.int(2) == 1;
    }
    Ok(stops.into_values().collect())
}

/// Removes the stops of these records. The rows of the stops are written first: a concurrent hold either
/// counts before, and its records return, or finds no row. Returns the number of lanes that go on in steps.
pub(super) async fn resume_lanes<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    records: &BTreeSet<RecordId>,
) -> Result<usize, sqlx::Error> {
    if records.is_empty() {
        return Ok(0);
    }
    let lock = filled(&sql.lock_lanes, &[("{ids}", list(records.iter().copied()))]);
    let lanes = lanes_of::<D>(conn, sql, Some(lock), records.iter().copied()).await?;
    if lanes.is_empty() {
        return Ok(0);
    }
    let (in_steps, at_once): (Vec<_>, Vec<_>) =
        lanes.into_iter().partition(|lane| lane.in_steps || lane.releasing);
    let writes =
        [(&sql.begin_release, &in_steps), (&sql.return_held, &at_once), (&sql.resume_lanes, &at_once)];
    let writes = writes.into_iter().filter(|(_, lanes)| !lanes.is_empty());
    let text = together(
        writes.map(|(sql, lanes)| filled(sql, &[("{ids}", list(lanes.iter().map(|lane| lane.record)))])),
    );
    D::script(conn, text).await?;
    Ok(in_steps.len())
}

/// Takes one step for each of these lanes that is still releasing, in three round trips for all.
pub(super) async fn release_steps<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    records: &BTreeSet<RecordId>,
) -> Result<(), sqlx::Error> {
    if records.is_empty() {
        return Ok(());
    }
    let mut lanes = lanes_of::<D>(conn, sql, None, records.iter().copied()).await?;
    lanes.retain(|lane| lane.releasing);
    if lanes.is_empty() {
        return Ok(());
    }
    let read = match D::FAMILY {
        Family::MySql => READ_BY_A_STEP,
        Family::Postgres | Family::Sqlite => RETURNED_BY_A_STEP,
    };
    let reads = together(lanes.iter().map(|lane| {
        let values = [
            ("{ids}", lane.record),
            ("{partitions}", lane.partition),
            ("{from}", lane.released_to),
            ("{limit}", read as i64),
        ];
        filled(&sql.held_of_lane, &values.map(|(token, value)| (token, value.to_string())))
    }));
    let mut rows = D::query_text(conn, reads, &[Kind::Int, Kind::Int, Kind::Int]).await?;
    rows.sort_unstable_by_key(|row| row.int(1));
    let writes = together(lanes.iter().flat_map(|lane| release_step(sql, lane, &rows, read)));
    D::script(conn, writes).await
}

/// The statements of one step. `rows` are the held records of all lanes in id order; of this lane's, only the first
/// `read` are known to have no gaps.
fn release_step(sql: &Statements, lane: &StoppedRow, rows: &[Row], read: usize) -> Vec<String> {
    let rows: Vec<&Row> = rows.iter().filter(|row| row.int(0) == lane.record).take(read).collect();
    let mut ids: Vec<RecordId> = rows.iter().filter(|row| row.int(2) == 1).map(|row| row.int(1)).collect();
    let is_last = rows.len() < read && ids.len() <= RETURNED_BY_A_STEP;
    // Rows of other lanes that this step has read are not read again.
    let cut = ids.len() > RETURNED_BY_A_STEP;
    ids.truncate(RETURNED_BY_A_STEP);
    let to = if cut { ids.last().copied() } else { rows.last().map(|row| row.int(1)) };
    let values = [
        ("{ids}", lane.record.to_string()),
        ("{returned}", ids.len().to_string()),
        ("{to}", to.unwrap_or(lane.released_to).to_string()),
    ];
    let mut statements = vec![filled(if is_last { &sql.resume_lanes } else { &sql.release_step }, &values)];
    if !ids.is_empty() {
        statements.push(filled(&sql.return_some, &[("{ids}", list(ids))]));
    }
    statements
}

/// Whether a record may be held behind this lane. A record that has returned is not held again.
pub(super) fn takes_holds_of(lane: &StoppedRow, id: RecordId) -> bool {
    !lane.releasing || id > lane.released_to
}

/// Gives a row to each lane whose records were held behind another handler of their group. `held` maps each record to
/// the one it is held behind.
pub(super) async fn share_stops<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    held: &BTreeMap<RecordId, RecordId>,
) -> Result<(), sqlx::Error> {
    if held.is_empty() {
        return Ok(());
    }
    let find = fill(&sql.held_without_lane, &[("{ids}", list(held.keys().copied()))]);
    let firsts: Vec<RecordId> =
        D::query_text(conn, find, &[Kind::Int]).await?.iter().map(|row| row.int(0)).collect();
    if firsts.is_empty() {
        return Ok(());
    }
    let behind: String =
        firsts.iter().filter_map(|id| Some(format!("WHEN {id} THEN {} ", held.get(id)?))).collect();
    D::script(conn, fill(&sql.share_stops, &[("{ids}", list(firsts)), ("{counts}", behind)])).await
}
