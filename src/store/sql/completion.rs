//! The last write of a transactional handler's transaction: the fence row and the completions, in one round trip where
//! the database has a network in front of it. The caller commits only if both are as expected.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    connection::work::{Fence, check_depth, is_marked, is_of_mark, take_mark},
    dialect::Family,
    driver::{Driver, Kind, Value},
    ignored,
    insert::uuid_value,
    ranges::among,
    reused_ids::of_events,
    settle::{complete, move_fence},
    statements::{Statements, archiving, filled, safe, together},
};
use crate::{
    model::record::{Record, RecordId},
    store::{Completed, FenceRow, StoreSettings},
};

/// The counts of moved fence rows, of completed records and of scanned rows.
const COUNTS: &[Kind] = &[Kind::Int; 3];
/// A new plan would not scan a table with more rows than this to find one.
const LONGEST_SCAN: i64 = 1_000;

/// Completes the records of one store.
pub(super) struct Completion {
    sql: Arc<Statements>,
    settings: StoreSettings,
    /// The statement for a single record, with parameters, so that it is planned once per connection.
    of_one: Option<Arc<str>>,
}

impl Completion {
    pub(super) fn new<D: Driver>(sql: Arc<Statements>, settings: StoreSettings) -> Self {
        let tokens = ["{instance}", "{slot}", "{counter}", "{home}", "{ids}", "{attempts}"];
        let mut parameters = Vec::from_iter(tokens.into_iter().zip((1..).map(|at| D::DIALECT.parameter(at))));
        parameters.push(("{events}", format!(" AND event_id = {}", D::DIALECT.parameter(7))));
        parameters.insert(0, (D::DIALECT.in_ids, format!("= {}", D::DIALECT.parameter(5))));
        let of_one = sql.work_at_once(settings.completed).map(|sql| filled(sql, &parameters).into());
        Self { sql, settings, of_one }
    }

    /// If a record is not as expected, another owner has settled it, and the fence counts as lost.
    pub(super) async fn write<D: Driver>(
        &self,
        conn: &mut D::Connection,
        fence: FenceRow,
        records: &[&Record],
    ) -> Result<Fence, sqlx::Error> {
        if let Some(problem) = check_depth::<D>(conn).await? {
            return Ok(problem);
        }
        let is_uniform = records.windows(2).all(|pair| pair[0].failures() == pair[1].failures());
        let completed = match self.sql.work_at_once(self.settings.completed) {
            Some(sql) if is_uniform => self.in_one_statement::<D>(conn, sql, fence, records).await?,
            None if is_uniform && D::FAMILY == Family::MySql => {
                return self.in_one_text::<D>(conn, fence, records).await;
            }
            _ => self.in_steps::<D>(conn, fence, records).await?,
        };
        match completed {
            Err(problem) => Ok(problem),
            Ok(completed) if completed == records.len() => Ok(Fence::Moved),
            // The transaction of a user on MySQL may read an old snapshot, and its triggers cannot skip a row.
            Ok(_) if D::FAMILY == Family::MySql => Ok(Fence::Lost),
            Ok(_) => ignored::check_completed::<D>(conn, &self.sql, records).await.map(|()| Fence::Lost),
        }
    }

    /// Returns the number of completed records, or why the fence row has not moved.
    async fn in_one_statement<D: Driver>(
        &self,
        conn: &mut D::Connection,
        sql: &Arc<str>,
        fence: FenceRow,
        records: &[&Record],
    ) -> Result<Result<usize, Fence>, sqlx::Error> {
        let archive = &self.settings.archive;
        let rows = match (records, &self.of_one) {
            ([record], Some(of_one)) => {
                let (delivery, failures) = (&record.delivery, record.failures().into());
                let numbers = [fence.slot.into(), fence.counter, fence.server.0, delivery.id, failures];
                let mut values = vec![fence.instance.to_string().into()];
                values.extend(numbers.map(Value::Int));
                values.push(uuid_value(D::FAMILY, delivery.event_id));
                let rows = D::query(conn, safe(&archiving(archive, of_one)), values, COUNTS).await?;
                // The planner settings are the user's, so a plan for an empty table scans it until the next ANALYZE.
                if rows.iter().any(|row| row.int(2) > LONGEST_SCAN) {
                    D::script(conn, safe(&"DISCARD PLANS".into())).await?;
                }
                rows
            }
            _ => {
                D::query_text(
                    conn,
                    together([filled(&archiving(archive, sql), &literals::<D>(fence, records))]),
                    COUNTS,
                )
                .await?
            }
        };
        Ok(match rows.first().filter(|row| row.int(0) == 1) {
            Some(row) => Ok(row.int(1) as usize),
            None if is_marked::<D>(conn).await? => Err(Fence::Lost),
            None => Err(Fence::Ended),
        })
    }

    /// MySQL reports the sum of the rows, which is enough because no statement can exceed its part.
    async fn in_one_text<D: Driver>(
        &self,
        conn: &mut D::Connection,
        fence: FenceRow,
        records: &[&Record],
    ) -> Result<Fence, sqlx::Error> {
        let (sql, values) = (&self.sql, literals::<D>(fence, records));
        let copy = archiving(&self.settings.archive, &sql.copy_to_archive);
        let writes = match self.settings.completed {
            Completed::Keep => vec![&sql.complete_keep],
            Completed::Delete => vec![&sql.complete_delete],
            Completed::Archive => vec![&copy, &sql.complete_delete],
        };
        let expected = 1 + writes.len() * records.len();
        let statements = [&sql.move_marked_fence].into_iter().chain(writes).map(|sql| filled(sql, &values));
        let text = together(D::DIALECT.mark.take.map(str::to_owned).into_iter().chain(statements));
        match D::execute(conn, text, Vec::new()).await {
            Ok(rows) if rows as usize == expected => Ok(Fence::Moved),
            Ok(_) => Ok(Fence::Lost),
            Err(error) if is_of_mark(&error) => Ok(Fence::Ended),
            Err(error) => Err(error),
        }
    }

    /// As [`Self::in_one_statement`], with a call for each statement.
    async fn in_steps<D: Driver>(
        &self,
        conn: &mut D::Connection,
        fence: FenceRow,
        records: &[&Record],
    ) -> Result<Result<usize, Fence>, sqlx::Error> {
        if let Some(problem) = take_mark::<D>(conn).await? {
            return Ok(Err(problem));
        }
        if !move_fence::<D>(conn, &self.sql.move_fence, fence).await? {
            return Ok(Err(Fence::Lost));
        }
        let mut ids: BTreeMap<u32, Vec<RecordId>> = BTreeMap::new();
        for record in records {
            ids.entry(record.failures()).or_default().push(record.delivery.id);
        }
        complete::<D>(conn, &self.sql, &self.settings, &ids, Some(&events(records))).await.map(Ok)
    }
}

/// The values of a fence row and of records with the same count of failures: uuids and integers of the library.
fn literals<D: Driver>(fence: FenceRow, records: &[&Record]) -> [(&'static str, String); 7] {
    [
        ("{instance}", format!("'{}'", fence.instance)),
        ("{slot}", fence.slot.to_string()),
        ("{counter}", fence.counter.to_string()),
        ("{home}", fence.server.0.to_string()),
        ("{attempts}", records.first().map_or(0, |record| record.failures()).to_string()),
        among(&D::DIALECT, &Vec::from_iter(records.iter().map(|record| record.delivery.id))),
        of_events::<D>(Some(&events(records))),
    ]
}

pub(super) fn events(records: &[&Record]) -> Vec<uuid::Uuid> {
    records.iter().map(|record| record.delivery.event_id).collect()
}
