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
    held_scan::{self, Wanted},
    row_locks::locked_records,
    statements::{Statements, fill, filled, list, safe, together},
};
use crate::{
    model::record::{RecordId, StopReason},
    store::{RETURNED_AT_ONCE, RETURNED_BY_A_STEP, RETURNED_FIRST},
};

/// The rows that a step reads for each record that it may return, without an index of the held records per lane (MySQL).
const READ_PER_RETURNED: usize = 10;
/// The most ids per statement that returns held records. MySQL scans the table for a much longer list.
const RETURNED_BY_A_STATEMENT: usize = 5_000;
const STATEMENTS_PER_ROUND_TRIP: usize = 16;

/// A stop: the rows of `outbox_lane` that name one record, one row per handler of its group.
pub(super) struct StoppedRow {
    pub(super) partition: i64,
    pub(super) record: RecordId,
    pub(super) held: u64,
    pub(super) releasing: bool,
    pub(super) released_to: RecordId,
}

impl StoppedRow {
    fn returns_at_once(&self) -> bool {
        self.held <= RETURNED_AT_ONCE && !self.releasing
    }
}

/// The stops of these records, after the statement `first` in the same round trip.
pub(super) async fn lanes_of<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    first: Option<String>,
    records: impl IntoIterator<Item = RecordId>,
) -> Result<Vec<StoppedRow>, sqlx::Error> {
    const KINDS: &[Kind] = &[Kind::Int, Kind::Int, Kind::Int, Kind::Text, Kind::Int];
    let lists = [("{ids}", list(records))];
    let text = together(first.into_iter().chain([filled(&sql.lanes_of, &lists)]));
    let mut stops = BTreeMap::new();
    for row in D::query_text(conn, text, KINDS).await? {
        let stop = stops.entry(row.int(1)).or_insert_with(|| StoppedRow {
            partition: row.int(0),
            record: row.int(1),
            held: 0,
            releasing: row.text(3) == StopReason::Releasing.as_str(),
            released_to: row.int(4),
        });
        // Only the first row of a group's stop counts all its records.
        stop.held = stop.held.max(u64::try_from(row.int(2)).unwrap_or(0));
    }
    Ok(stops.into_values().collect())
}

/// Removes the stops of these records. The rows of the stops are written first: a concurrent hold either
/// counts before, and its records return, or finds no row. Returns the number of lanes that go on in steps.
/// The release of those in `small` begins small.
pub(super) async fn resume_lanes<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    records: &BTreeSet<RecordId>,
    small: &BTreeSet<RecordId>,
) -> Result<usize, sqlx::Error> {
    let (lanes, mut at_once) = lock_lanes::<D>(conn, sql, records).await?;
    at_once.retain(|lane| lane.held <= RETURNED_FIRST || !small.contains(&lane.record));
    if D::FAMILY != Family::MySql {
        return end_stops::<D>(conn, sql, &lanes, records_of(&at_once), by_lane(sql, &at_once)).await;
    }
    let found = held_scan::find::<D>(conn, sql, &at_once).await?;
    at_once.retain(|lane| found.contains_key(&lane.record));
    end_stops::<D>(conn, sql, &lanes, records_of(&at_once), by_id(sql, found.into_values().flatten())).await
}

/// As [`resume_lanes`], in the transaction of a handler. That may read from an old snapshot, so only a write is sure to
/// find all held records.
pub(super) async fn resume_lanes_of_work<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    records: &BTreeSet<RecordId>,
) -> Result<usize, sqlx::Error> {
    let (lanes, mut at_once) = lock_lanes::<D>(conn, sql, records).await?;
    if D::FAMILY == Family::MySql {
        let whole = at_once.iter().map(|lane| (lane.partition, 0)).collect();
        let crowded = held_scan::crowded::<D>(conn, sql, &whole).await?;
        at_once.retain(|lane| !crowded.contains(&lane.partition));
        // The write locks all held records of a partition, so it would wait for those of other keys. Steps do not.
        let scanned = if at_once.is_empty() { &[][..] } else { &lanes };
        let held = read_held::<D>(conn, sql, scanned, held_scan::LONGEST_PASS).await?;
        let held = Vec::from_iter(held.iter().map(|row| row.int(1)));
        if !locked_records::<D>(conn, sql, &held).await?.is_empty() {
            at_once.clear();
        }
    }
    end_stops::<D>(conn, sql, &lanes, records_of(&at_once), by_lane(sql, &at_once)).await
}

/// As [`resume_lanes`], after a repair. The count of changes tells the owner to read its stops again.
pub(super) async fn resume_repaired<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    records: &BTreeSet<RecordId>,
) -> Result<(), sqlx::Error> {
    if !records.is_empty() {
        if D::FAMILY == Family::Postgres {
            // Unlike a settle, a repair has the default planner, which would read all stops for each hundred records.
            D::script(conn, together(["SET LOCAL enable_seqscan = off".to_owned()])).await?;
        }
        resume_lanes::<D>(conn, sql, records, &BTreeSet::new()).await?;
        D::execute(conn, safe(&sql.count_change), Vec::new()).await?;
    }
    Ok(())
}

/// Locks the stops of these records. Returns them all, and those with few enough held records to return at once.
pub(super) async fn lock_lanes<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    records: &BTreeSet<RecordId>,
) -> Result<(Vec<StoppedRow>, Vec<Wanted>), sqlx::Error> {
    if records.is_empty() {
        return Ok(Default::default());
    }
    let lock = filled(&sql.lock_lanes, &[("{ids}", list(records.iter().copied()))]);
    let lanes = lanes_of::<D>(conn, sql, Some(lock), records.iter().copied()).await?;
    let few = with_few_held(&lanes);
    Ok((lanes, few))
}

fn with_few_held(lanes: &[StoppedRow]) -> Vec<Wanted> {
    let few = lanes.iter().filter(|lane| lane.returns_at_once());
    few.map(|lane| Wanted { partition: lane.partition, record: lane.record, held: lane.held as usize })
        .collect()
}

/// The statement that returns the held records of these lanes, if there are any lanes.
fn by_lane(sql: &Statements, lanes: &[Wanted]) -> Vec<String> {
    let ids = [("{ids}", list(lanes.iter().map(|lane| lane.record)))];
    Vec::from_iter((!lanes.is_empty()).then(|| filled(&sql.return_held, &ids)))
}

/// The statements that return these held records.
pub(super) fn by_id(sql: &Statements, held: impl Iterator<Item = RecordId>) -> Vec<String> {
    let held = Vec::from_iter(held);
    let returns = held.chunks(RETURNED_BY_A_STATEMENT);
    returns.map(|ids| filled(&sql.return_some, &[("{ids}", list(ids.iter().copied()))])).collect()
}

fn records_of(lanes: &[Wanted]) -> BTreeSet<RecordId> {
    lanes.iter().map(|lane| lane.record).collect()
}

/// The statement that lowers the count of each stop by a number of records that are no longer behind it.
pub(super) fn fewer_held(sql: &Statements, gone: BTreeMap<RecordId, usize>) -> String {
    // Only the first row of a group's stop counts all of its records.
    let fewer =
        |(stop, gone)| format!("WHEN {stop} THEN CASE WHEN held < {gone} THEN -held ELSE -{gone} END ");
    let ids = list(gone.keys().copied());
    filled(&sql.count_held, &[("{ids}", ids), ("{counts}", gone.into_iter().map(fewer).collect())])
}

/// Runs the statements that return the records of the lanes `at_once`, and removes their stops. The other lanes begin
/// their release in steps; returns their number.
pub(super) async fn end_stops<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    lanes: &[StoppedRow],
    at_once: BTreeSet<RecordId>,
    mut statements: Vec<String>,
) -> Result<usize, sqlx::Error> {
    let in_steps =
        BTreeSet::from_iter(lanes.iter().map(|lane| lane.record).filter(|id| !at_once.contains(id)));
    for (sql, ids) in [(&sql.begin_release, &in_steps), (&sql.resume_lanes, &at_once)] {
        statements.extend((!ids.is_empty()).then(|| filled(sql, &[("{ids}", list(ids.iter().copied()))])));
    }
    // The ids of a million returned records would exceed the packet limit.
    for some in statements.chunks(STATEMENTS_PER_ROUND_TRIP) {
        D::script(conn, together(some.iter().cloned())).await?;
    }
    Ok(in_steps.len())
}

/// Takes a step of its size for each of these lanes that is still releasing, in three round trips for all.
pub(super) async fn release_steps<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    sizes: &BTreeMap<RecordId, usize>,
) -> Result<(), sqlx::Error> {
    let Some(largest) = sizes.values().copied().max() else { return Ok(()) };
    let mut lanes = lanes_of::<D>(conn, sql, None, sizes.keys().copied()).await?;
    lanes.retain(|lane| lane.releasing);
    if lanes.is_empty() {
        return Ok(());
    }
    let read = read_by_a_step::<D>(largest);
    let mut rows = read_held::<D>(conn, sql, &lanes, read).await?;
    rows.sort_unstable_by_key(|row| row.int(1));
    let size = |lane: &StoppedRow| sizes.get(&lane.record).copied().unwrap_or(largest);
    let writes = together(lanes.iter().flat_map(|lane| release_step(sql, lane, &rows, (read, size(lane)))));
    D::script(conn, writes).await
}

fn read_by_a_step<D: Driver>(size: usize) -> usize {
    match D::FAMILY {
        Family::MySql => (size * READ_PER_RETURNED).max(RETURNED_BY_A_STEP),
        Family::Postgres | Family::Sqlite => size,
    }
}

/// Reads up to `limit` held records for each stop, in one round trip: the stopping record, the held one, and whether it
/// is behind that stop. MySQL also returns the others of the partition.
pub(super) async fn read_held<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    lanes: &[StoppedRow],
    limit: usize,
) -> Result<Vec<Row>, sqlx::Error> {
    if lanes.is_empty() {
        return Ok(Vec::new());
    }
    let reads = together(lanes.iter().map(|lane| {
        let values = [
            ("{ids}", lane.record),
            ("{partitions}", lane.partition),
            ("{from}", lane.released_to),
            ("{limit}", limit as i64),
        ];
        filled(&sql.held_of_lane, &values.map(|(token, value)| (token, value.to_string())))
    }));
    D::query_text(conn, reads, &[Kind::Int; 3]).await
}

/// Those of these stopping records whose resume or next step would return a locked record.
pub(super) async fn locked_releases<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    records: &[RecordId],
) -> Result<BTreeSet<RecordId>, sqlx::Error> {
    if records.is_empty() {
        return Ok(BTreeSet::new());
    }
    let lanes = lanes_of::<D>(conn, sql, None, records.iter().copied()).await?;
    let (in_steps, mut at_once): (Vec<_>, Vec<_>) = lanes.into_iter().partition(|lane| lane.releasing);
    at_once.retain(StoppedRow::returns_at_once);
    let mut rows = read_held::<D>(conn, sql, &in_steps, read_by_a_step::<D>(RETURNED_BY_A_STEP)).await?;
    let mut held = BTreeMap::new();
    if D::FAMILY == Family::MySql {
        held = held_scan::find::<D>(conn, sql, &with_few_held(&at_once)).await?;
    } else {
        // An unroutable record is held too, but does not count as behind itself.
        rows.extend(read_held::<D>(conn, sql, &at_once, RETURNED_AT_ONCE as usize + 1).await?);
    }
    for row in rows.iter().filter(|row| row.int(2) == 1) {
        held.entry(row.int(0)).or_default().push(row.int(1));
    }
    let ids = Vec::from_iter(held.values().flatten().copied());
    let locked = locked_records::<D>(conn, sql, &ids).await?;
    held.retain(|_, ids| ids.iter().any(|id| locked.contains(id)));
    Ok(held.into_keys().collect())
}

/// The statements of one step. `rows` are the held records of all lanes in id order; of this lane's, only the first
/// `read` are known to have no gaps.
fn release_step(
    sql: &Statements,
    lane: &StoppedRow,
    rows: &[Row],
    (read, size): (usize, usize),
) -> Vec<String> {
    let rows: Vec<&Row> = rows.iter().filter(|row| row.int(0) == lane.record).take(read).collect();
    let mut ids: Vec<RecordId> = rows.iter().filter(|row| row.int(2) == 1).map(|row| row.int(1)).collect();
    let is_last = rows.len() < read && ids.len() <= size;
    // Rows of other lanes that this step has read are not read again.
    let cut = ids.len() > size;
    ids.truncate(size);
    let to = if cut { ids.last().copied() } else { rows.last().map(|row| row.int(1)) };
    let values = [
        ("{ids}", lane.record.to_string()),
        // An unroutable record is held too, but does not count as behind itself.
        ("{returned}", ids.iter().filter(|id| **id != lane.record).count().to_string()),
        ("{to}", to.unwrap_or(lane.released_to).to_string()),
    ];
    let mut statements = vec![filled(if is_last { &sql.resume_lanes } else { &sql.release_step }, &values)];
    // After a split, the stop that the lane has left still counts these records.
    if lane.record < 0 {
        statements.push(fewer_held(sql, [(-lane.record, ids.len())].into()));
    }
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
