//! Lanes that leave the stop of a record, because its handler no longer shares their order.

use std::collections::BTreeMap;

use super::{
    dialect::Family,
    driver::{Driver, Value},
    held_scan::{self, Wanted},
    release::{StoppedRow, by_id, end_stops, fewer_held, lanes_of, lock_lanes, read_held},
    statements::{Statements, fill, list, together},
};
use crate::{
    model::{name::Name, record::RecordId},
    store::RETURNED_AT_ONCE,
};

/// Gives the lanes of the handlers a stop of their own, by each stopping record, and ends it. Returns the number of those
/// that are released in steps.
pub(super) async fn split_stops<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    splits: &BTreeMap<RecordId, Vec<Name>>,
) -> Result<usize, sqlx::Error> {
    if splits.is_empty() {
        return Ok(0);
    }
    let (stops, _) = lock_lanes::<D>(conn, sql, &splits.keys().copied().collect()).await?;
    let mut by_handlers = BTreeMap::<_, Vec<_>>::new();
    for stop in stops.iter().filter(|stop| !stop.releasing) {
        by_handlers.entry(splits.get(&stop.record).map_or(&[][..], Vec::as_slice)).or_default().push(stop);
    }
    for (handlers, stops) in &by_handlers {
        move_lanes::<D>(conn, sql, handlers, stops).await?;
    }
    let moved = Vec::from_iter(by_handlers.into_values().flatten().map(|stop| -stop.record));
    if moved.is_empty() {
        return Ok(0);
    }
    let lanes = lanes_of::<D>(conn, sql, None, moved).await?;
    let held = few_held::<D>(conn, sql, &lanes).await?;
    if !held.is_empty() {
        let counts = held.iter().map(|(record, ids)| (-record, ids.len()));
        D::script(conn, together([fewer_held(sql, counts.collect())])).await?;
    }
    let returns = by_id(sql, held.values().flatten().copied());
    end_stops::<D>(conn, sql, &lanes, held.into_keys().collect(), returns).await
}

async fn move_lanes<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    handlers: &[Name],
    stops: &[&StoppedRow],
) -> Result<(), sqlx::Error> {
    let id = |number| D::DIALECT.exact.replace('@', &D::DIALECT.parameter(number));
    let lists = [
        ("{members}", Vec::from_iter((1..=handlers.len()).map(id)).join(", ")),
        ("{counts}", stops.iter().map(|stop| format!("WHEN {} THEN {} ", stop.record, stop.held)).collect()),
        ("{ids}", list(stops.iter().map(|stop| stop.record))),
    ];
    let values = handlers.iter().map(|id| Value::from(id.as_str())).collect();
    D::execute(conn, fill(&sql.split_stops, &lists), values).await.map(drop)
}

/// The held records of those stops that have few enough to return at once. The counts in their rows are of no use, because
/// they include the lanes that stay.
async fn few_held<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    lanes: &[StoppedRow],
) -> Result<BTreeMap<RecordId, Vec<RecordId>>, sqlx::Error> {
    let mut held = BTreeMap::new();
    if D::FAMILY == Family::MySql {
        let wanted =
            lanes.iter().map(|lane| Wanted { partition: lane.partition, record: lane.record, held: 0 });
        held = held_scan::find::<D>(conn, sql, &Vec::from_iter(wanted)).await?;
    } else {
        held.extend(lanes.iter().map(|lane| (lane.record, Vec::new())));
        for row in read_held::<D>(conn, sql, lanes, RETURNED_AT_ONCE as usize + 1).await? {
            held.entry(row.int(0)).or_default().push(row.int(1));
        }
    }
    held.retain(|_, ids| ids.len() as u64 <= RETURNED_AT_ONCE);
    Ok(held)
}
