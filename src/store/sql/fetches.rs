//! The fetches of MySQL and SQLite, which take their lists in the text of a statement. MySQL's scan also reads below its first id,
//! to find late commits.

use std::{collections::HashSet, sync::Arc};

use super::{
    keys::literals,
    statements::{list, of_due, of_handlers},
};
use crate::{
    model::record::{Record, RecordId},
    partition::PartitionSet,
    store::{Handlers, IdScan, Pick, sql::records::numbers},
};

/// The fetches that one list of ids ahead serves at most, and the ids that the list covers at most.
const FETCHES_AHEAD: usize = 16;
const REACH_AHEAD: i64 = 65_536;

/// The rows below a scan that are read in addition to the records in memory. If there are more, the rows are
/// read by partition.
const ROWS_BELOW: usize = 1_024;

/// The ids below a scan in which any late commit is found at once, even beside the backlog of a handler that is left out.
const IDS_BELOW: RecordId = 16_384;

type Lists = Vec<(&'static str, String)>;

/// A list that is never empty: no record has the id 0.
fn skipped(ids: impl IntoIterator<Item = RecordId>) -> String {
    list(ids.into_iter().chain([0]))
}

pub(super) fn fetch_lists(partitions: PartitionSet, pick: Pick<'_>) -> Lists {
    vec![
        ("{partitions}", numbers(partitions)),
        ("{skip}", skipped(pick.skip.iter().copied())),
        ("{handlers}", of_handlers(pick.handlers)),
        ("{matching}", of_due(pick, pick.due_up_to)),
        ("{limit}", pick.limit.to_string()),
    ]
}

pub(super) fn head_lists(partitions: PartitionSet, skip: &[RecordId], handlers: &Handlers) -> Lists {
    vec![
        ("{partitions}", numbers(partitions)),
        ("{skip}", skipped(skip.iter().copied())),
        ("{handlers}", of_handlers(handlers)),
    ]
}

pub(super) fn scan_lists(scan: &IdScan<'_>) -> Lists {
    vec![
        ("{partitions}", numbers(scan.partitions)),
        ("{from}", scan.from.to_string()),
        ("{to}", scan.from.saturating_add(scan.reach).to_string()),
        ("{skip}", skipped(scan.skip_above())),
        ("{handlers}", of_handlers(scan.pick.handlers)),
        ("{limit}", scan.pick.limit.to_string()),
    ]
}

/// The lists of the statement that sees ids ahead of a scan, from its first id on.
pub(super) fn ahead_lists(scan: &IdScan<'_>) -> Lists {
    let limit = scan.pick.limit.saturating_mul(FETCHES_AHEAD);
    scan_lists(&IdScan { reach: REACH_AHEAD, pick: Pick { limit, ..scan.pick }, ..*scan })
}

/// The first of the ids that are just below a scan.
pub(super) fn just_below(scan: &IdScan<'_>) -> RecordId {
    scan.from.saturating_sub(IDS_BELOW)
}

/// The lists of the statements that read below a scan, and the number of rows at which the statements stop.
pub(super) fn below_lists(scan: &IdScan<'_>, from: RecordId) -> (Lists, usize) {
    let most = scan.pick.skip.len() + ROWS_BELOW;
    let lists = vec![
        ("{partitions}", numbers(scan.partitions)),
        ("{from}", from.to_string()),
        ("{to}", scan.from.to_string()),
        ("{handlers}", of_handlers(scan.pick.handlers)),
        ("{limit}", most.to_string()),
    ];
    (lists, most)
}

/// The lists of the statement that finds what these records could overtake below a scan.
pub(super) fn key_lists(records: &[Arc<Record>], scan: &IdScan<'_>) -> Lists {
    let deliveries = || records.iter().map(|record| &record.delivery);
    vec![
        ("{partitions}", numbers(deliveries().map(|delivery| delivery.partition).collect())),
        ("{to}", scan.from.to_string()),
        ("{keys}", literals(deliveries().map(|delivery| &delivery.key))),
        ("{handlers}", of_handlers(scan.pick.handlers)),
    ]
}

/// The pending ids below a scan that are not in memory, in order.
pub(super) fn late_ids(mut below: Vec<RecordId>, scan: &IdScan<'_>) -> Vec<RecordId> {
    let skip: HashSet<RecordId> = scan.pick.skip.iter().copied().collect();
    below.retain(|id| !skip.contains(id));
    below.sort_unstable();
    below
}

/// The lists of the statement that reads late records, at most as many as the scan may bring.
pub(super) fn late_lists(late: &[RecordId], scan: &IdScan<'_>) -> Lists {
    vec![("{ids}", list(late.iter().copied().take(scan.pick.limit)))]
}

/// The ids ahead that the scan does not bring. There are none if the scan brings late records only: then it has not
/// brought all of these, and they come before the ids ahead.
pub(super) fn left_ahead(
    mut ahead: Vec<RecordId>,
    late: &[RecordId],
    records: &[Arc<Record>],
    scan: &IdScan<'_>,
) -> Vec<RecordId> {
    let brought: HashSet<RecordId> = records.iter().map(|record| record.delivery.id).collect();
    ahead.retain(|id| late.len() < scan.pick.limit && !brought.contains(id));
    ahead
}

/// Rows whose cells sqlx decodes.
macro_rules! sqlx_cells {
    ($row:ty) => {
        impl crate::store::sql::decode::RecordRow for $row {
            fn bytes(&self, column: usize) -> Result<Option<&[u8]>, sqlx::Error> {
                sqlx::Row::try_get_unchecked(self, column)
            }

            fn int(&self, column: usize) -> Result<Option<i64>, sqlx::Error> {
                sqlx::Row::try_get_unchecked(self, column)
            }
        }
    };
}

/// The fetches of databases that take lists of integers in the text of a statement only.
macro_rules! sqlx_fetches {
    ($connection:ty) => {
        fn fetch_by_partition<'c>(
            conn: &'c mut $connection,
            sql: &'c std::sync::Arc<str>,
            partitions: &'c [crate::partition::Partition],
            pick: crate::store::Pick<'c>,
        ) -> crate::store::sql::driver::DriverResult<'c, Vec<std::sync::Arc<crate::model::record::Record>>> {
            Box::pin(async move {
                let mut records = Vec::new();
                // Ascending numbers are one range scan in index order.
                for part in partitions.chunk_by(|a, b| a < b) {
                    let part = part.iter().copied().collect();
                    let left = pick.after(&records);
                    let lists = crate::store::sql::fetches::fetch_lists(part, left);
                    records.extend(read(conn, sql, &lists, left.bytes).await?);
                    if records.len() >= pick.limit {
                        break;
                    }
                }
                Ok(records)
            })
        }

        fn fetch_due<'c>(
            conn: &'c mut $connection,
            sql: &'c std::sync::Arc<str>,
            partitions: crate::partition::PartitionSet,
            pick: crate::store::Pick<'c>,
        ) -> crate::store::sql::driver::DriverResult<'c, crate::store::sql::decode::DueRecords> {
            use crate::store::sql::{fetches, statements::fill};
            Box::pin(async move {
                let sql = fill(sql, &fetches::fetch_lists(partitions, pick));
                due_records(sqlx::raw_sql(sql).fetch(conn), pick.bytes).await
            })
        }

        fn scan_by_id<'c>(
            conn: &'c mut $connection,
            sql: &'c crate::store::sql::statements::Statements,
            scan: crate::store::IdScan<'c>,
        ) -> crate::store::sql::driver::DriverResult<'c, (Vec<std::sync::Arc<crate::model::record::Record>>, Horizon)> {
            use crate::store::sql::{
                fetches,
                statements::{fill, here, safe},
            };
            Box::pin(async move {
                let last_id = sqlx::query_scalar(safe(&sql.last_id)).fetch_one(&mut *conn).await?;
                let mut horizon = Horizon { last_id, ..Horizon::default() };
                let mut records = read(conn, &sql.scan_by_id, &fetches::scan_lists(&scan), scan.pick.bytes).await?;
                if let Some(seen) = scan.ahead {
                    records.retain(|record| seen.binary_search(&record.delivery.id).is_ok());
                    return Ok((records, horizon));
                }
                let (Some(ahead), Some(below), Some(below_by_partition), Some(below_of_handlers), Some(late)) =
                    (&sql.ahead, &sql.below, &sql.below_by_partition, &sql.below_of_handlers, &sql.late)
                else {
                    return Ok((records, horizon));
                };
                let all = *scan.pick.handlers == crate::store::Handlers::Every;
                // Each step through an excluded backlog would read all of it below. An empty scan overtakes nothing.
                if !all && records.is_empty() && scan.from.saturating_add(scan.reach) <= last_id {
                    return Ok((records, horizon));
                }
                let ids = |rows: &[_]| -> Result<Vec<i64>, sqlx::Error> {
                    rows.iter().filter_map(|row| get(row, 0).transpose()).collect()
                };
                let (mut ids_ahead, is_full) = (Vec::new(), records.len() >= scan.pick.limit);
                if is_full {
                    let rows = sqlx::raw_sql(fill(ahead, &fetches::ahead_lists(&scan))).fetch_all(&mut *conn).await?;
                    ids_ahead = ids(&rows)?;
                }
                // This read follows the others, so it sees all commits before those that the others have seen.
                let (lists, most) = fetches::below_lists(&scan, 0);
                let first = if all { below } else { here(&sql.pending_below)? };
                let mut rows = sqlx::raw_sql(fill(first, &lists)).fetch_all(&mut *conn).await?;
                let mut is_incomplete = !all || rows.len() >= most;
                if all && is_incomplete {
                    // Nearly always nothing is late. The heads show that at a fraction of the cost of 256 ranges.
                    let heads = fetches::head_lists(scan.partitions, scan.pick.skip, scan.pick.handlers);
                    let heads = fill(&sql.find_head, &heads);
                    let head = get::<i64>(&sqlx::raw_sql(heads).fetch_one(&mut *conn).await?, 0)?;
                    is_incomplete = head.is_some_and(|head| head < scan.from);
                    rows.clear();
                }
                // A full scan lists ids ahead, whose keys it does not know, and shares the cost with their fetches.
                horizon.is_partial = !all && !rows.is_empty() && !is_full && fetches::just_below(&scan) > 0;
                if horizon.is_partial {
                    let (lists, _) = fetches::below_lists(&scan, fetches::just_below(&scan));
                    rows = sqlx::raw_sql(fill(below_of_handlers, &lists)).fetch_all(&mut *conn).await?;
                    let (near, mut found) = (fetches::late_ids(ids(&rows)?, &scan), records.clone());
                    if !near.is_empty() {
                        let (lists, bytes) = (fetches::late_lists(&near, &scan), scan.pick.after(&records).bytes);
                        found.extend(read(conn, late, &lists, bytes).await?);
                    }
                    rows.clear();
                    if !found.is_empty() {
                        let of_keys = fill(here(&sql.below_of_keys)?, &fetches::key_lists(&found, &scan));
                        rows = sqlx::raw_sql(of_keys).fetch_all(&mut *conn).await?;
                    }
                } else if is_incomplete {
                    // The index passes the records of stopped keys by, but must look up each pending one's handler.
                    let second = if all || rows.is_empty() { below_by_partition } else { below_of_handlers };
                    rows = sqlx::raw_sql(fill(second, &lists)).fetch_all(&mut *conn).await?;
                }
                let late_ids = fetches::late_ids(ids(&rows)?, &scan);
                if !late_ids.is_empty() {
                    let (lists, bytes) = (fetches::late_lists(&late_ids, &scan), scan.pick.after(&records).bytes);
                    records.extend(read(conn, late, &lists, bytes).await?);
                    records.sort_unstable_by_key(|record| record.delivery.id);
                    records.truncate(scan.pick.limit);
                }
                horizon.ahead = fetches::left_ahead(ids_ahead, &late_ids, &records, &scan);
                Ok((records, horizon))
            })
        }

        fn find_head<'c>(
            conn: &'c mut $connection,
            sql: &'c crate::store::sql::statements::Statements,
            partitions: crate::partition::PartitionSet,
            skip: &'c [crate::model::record::RecordId],
            handlers: &'c crate::store::Handlers,
        ) -> crate::store::sql::driver::DriverResult<'c, crate::rules::fetch::horizon::Head> {
            use crate::store::sql::{
                fetches,
                statements::{fill, safe},
            };
            Box::pin(async move {
                let last_id = sqlx::query_scalar(safe(&sql.last_id)).fetch_one(&mut *conn).await?;
                let first = fill(&sql.find_head, &fetches::head_lists(partitions, skip, handlers));
                let first = get::<i64>(&sqlx::raw_sql(first).fetch_one(conn).await?, 0)?;
                let horizon = Horizon { last_id, ..Horizon::default() };
                Ok(crate::rules::fetch::horizon::Head { first, horizon, xid: None })
            })
        }
    };
}

pub(crate) use sqlx_cells;
pub(crate) use sqlx_fetches;
