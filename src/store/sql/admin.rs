//! The calls of the admin, and the published routes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use sqlx::AssertSqlSafe;

use self::overview::{Page, reason};
use super::{
    SqlStore,
    connection::call::{begin, commit, query, rollback},
    connection::link::Link,
    driver::{Driver, Kind, Row, Value},
    release::resume_repaired,
    statements::{fill, list, safe},
    wire::{Native, Wire},
};
use crate::{
    handler::Route,
    model::record::{RecordId, Status},
    store::{
        AdminStore, Counts, ErrorClass, FailedRecord, Filter, Instance, PartitionOwner, Repair, StoppedLane,
        StoreError,
    },
};

mod audit;
mod backlog;
mod census;
mod copies;
mod dead_letters;
mod erase;
mod held;
mod key_history;
mod monitor;
mod operator;
mod overview;
mod purge;
mod search;
mod stages;
mod testing;

/// The tries to lock the list of handlers, and the pause in which producers pass.
const LOCK_TRIES: u32 = 3;
const LOCK_PAUSE: Duration = Duration::from_millis(500);
const LOCKED: &str = "the list of handlers is locked, probably by an open transaction that has scheduled from SQL: \
                      find it with `keylane doctor --max-transaction 0s`";

#[async_trait]
impl<D: Driver> AdminStore for SqlStore<D> {
    async fn counts(&self) -> Result<Counts, StoreError> {
        let records = self.read("counts", safe(&self.sql.counts), vec![], &[Kind::Int, Kind::Int]).await?;
        let lanes =
            self.read("counts", safe(&self.sql.count_lanes), vec![], &[Kind::Text, Kind::Int]).await?;
        let records =
            records.iter().filter_map(|row| Some((Status::from_code(row.int(0))?, row.int(1) as u64)));
        let lanes = lanes.iter().map(|row| Ok((reason("counts", row, 0)?, row.int(1) as u64)));
        let mut stopped_lanes = lanes.collect::<Result<Vec<_>, StoreError>>()?;
        stopped_lanes.sort_unstable();
        let mut records: Vec<_> = records.collect();
        records.sort_unstable();
        Ok(Counts { records, stopped_lanes })
    }

    async fn instances(&self, limit: usize) -> Result<Vec<Instance>, StoreError> {
        self.list_instances(limit).await
    }

    async fn partitions(&self) -> Result<Vec<PartitionOwner>, StoreError> {
        self.list_partitions().await
    }

    async fn stopped_lanes(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<StoppedLane>, StoreError> {
        self.list_stopped_lanes(filter, after, limit).await
    }

    async fn failed(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<FailedRecord>, StoreError> {
        // The page is found by ids alone: a database that sorts would otherwise sort payloads.
        self.list_records("failed", &self.sql.failed, &self.failed_ids(filter, after, limit).await?).await
    }

    async fn failed_ids(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<RecordId>, StoreError> {
        self.list_failed_ids(Page { filter, after, limit }).await
    }

    async fn repair_all(&self, ids: &[RecordId], repair: &Repair) -> Result<usize, StoreError> {
        let (sql, values) = match repair {
            Repair::Retry => (&self.sql.repair_retry, vec![]),
            Repair::Replace(payload) => (&self.sql.repair_replace, vec![payload.clone().into()]),
            Repair::Discard => (&self.sql.repair_discard, vec![]),
        };
        self.beside_workers(ids, |ids| {
            let values = values.clone();
            async move {
                let mut conn = self.control.borrow().await?;
                begin::<D>(&mut conn).await?;
                let named = [("{ids}", list(ids.iter().copied()))];
                let lock = fill(&self.sql.lock_failed, &named);
                let rows = D::query_text(&mut conn, lock, &[Kind::Int]).await?;
                let failed: BTreeSet<RecordId> = rows.iter().map(|row| row.int(0)).collect();
                if !failed.is_empty() {
                    let failed_ids = [("{ids}", list(failed.iter().copied()))];
                    D::execute(&mut conn, fill(sql, &failed_ids), values).await?;
                    D::execute(&mut conn, fill(&self.sql.end_tracking_of, &failed_ids), Vec::new()).await?;
                    resume_repaired::<D>(&mut conn, &self.sql, &failed).await?;
                }
                commit::<D>(&mut conn).await?;
                conn.keep();
                Ok(failed.len())
            }
        })
        .await
    }

    async fn purge(&self, older_than: Duration, dedup_older_than: Duration) -> Result<u64, StoreError> {
        self.purge_round(older_than, dedup_older_than).await
    }

    async fn publish_routes(&self, routes: &[Route]) -> Result<(), StoreError> {
        // One transaction writes the list first and then the count of changes: a reader who sees the new
        // count reads the whole list.
        let mut sorted: Vec<&Route> = routes.iter().collect();
        sorted.sort_unstable();
        let json = serde_json::to_string(&sorted).map_err(|error| sqlx::Error::Encode(error.into()));
        self.call("publish routes", async {
            let mut conn = self.control.borrow().await?;
            let listed = D::query_text(&mut conn, safe(&self.sql.routes), &[Kind::Text; 2]).await?;
            let listed: BTreeSet<Route> = listed.iter().map(route).collect();
            let is_new = !routes.iter().all(|route| listed.contains(route));
            if is_new {
                begin::<D>(&mut conn).await?;
                self.lock_routes(&mut conn).await?;
                D::execute(&mut conn, safe(&self.sql.publish_routes), vec![json?.into()]).await?;
            }
            D::execute(&mut conn, safe(&self.sql.count_change), Vec::new()).await?;
            if is_new {
                commit::<D>(&mut conn).await?;
            }
            conn.keep();
            Ok(())
        })
        .await
    }

    async fn publish_successor(&self, alias: &str, id: &str) -> Result<(), StoreError> {
        self.call("publish successor", async {
            let mut conn = self.control.borrow().await?;
            let outdated =
                query::<D>(&mut conn, safe(&self.sql.other_successors), vec![alias.into(), id.into()], &[])
                    .await?;
            if !outdated.is_empty() {
                begin::<D>(&mut conn).await?;
                self.lock_routes(&mut conn).await?;
                D::execute(&mut conn, safe(&self.sql.publish_successor), vec![id.into(), alias.into()])
                    .await?;
                commit::<D>(&mut conn).await?;
            }
            conn.keep();
            Ok(())
        })
        .await
    }

    async fn publications(&self, within: Duration) -> Result<Vec<(Route, Duration)>, StoreError> {
        let (values, kinds) =
            (vec![(within.as_micros() as i64).into()], &[Kind::Text, Kind::Text, Kind::Int]);
        let rows = self.read_on(&self.reports, "routes", safe(&self.sql.publications), values, kinds).await?;
        Ok(rows.iter().map(|row| (route(row), overview::micros(row.int(2)))).collect())
    }

    async fn routes(&self) -> Result<Vec<Route>, StoreError> {
        // Workers have the control connection. A process that only schedules may be behind any pooler, so it
        // uses the plain one.
        let link = if self.proof.is_given() { &self.control } else { &self.plain };
        self.call("routes", async {
            let mut conn = link.borrow().await?;
            let rows = D::query_text(&mut conn, safe(&self.sql.routes), &[Kind::Text, Kind::Text]).await?;
            conn.keep();
            Ok(rows.iter().map(route).collect())
        })
        .await
    }

    async fn inherited_routes(&self, handler: &str) -> Result<Vec<Route>, StoreError> {
        let sql = safe(&self.sql.successor_of);
        let rows = self.read("routes", sql, vec![handler.into()], &[Kind::Text, Kind::Text]).await?;
        Ok(rows.iter().map(route).collect())
    }

    async fn retire_handler(&self, handler: &str) -> Result<bool, StoreError> {
        let retired = self.call("retire handler", async {
            let mut conn = self.control.borrow().await?;
            begin::<D>(&mut conn).await?;
            self.lock_routes(&mut conn).await?;
            let successors =
                query::<D>(&mut conn, safe(&self.sql.successor_of), vec![handler.into()], &[Kind::Text])
                    .await?;
            if !successors.is_empty() {
                D::execute(&mut conn, safe(&self.sql.inherit_routes), vec![handler.into()]).await?;
            }
            let retired = D::execute(&mut conn, safe(&self.sql.retire_handler), vec![handler.into()]).await?;
            D::execute(&mut conn, safe(&self.sql.count_change), Vec::new()).await?;
            commit::<D>(&mut conn).await?;
            conn.keep();
            Ok(retired)
        });
        let retired = retired.await?;
        Ok(retired > 0)
    }

    async fn retire_type(&self, handler: &str, record_type: &str) -> Result<bool, StoreError> {
        self.call("retire type", async {
            let mut conn = self.control.borrow().await?;
            begin::<D>(&mut conn).await?;
            self.lock_routes(&mut conn).await?;
            let values = vec![record_type.into(), handler.into()];
            let retired = D::execute(&mut conn, safe(&self.sql.retire_type), values).await?;
            D::execute(&mut conn, safe(&self.sql.count_change), Vec::new()).await?;
            commit::<D>(&mut conn).await?;
            conn.keep();
            Ok(retired > 0)
        })
        .await
    }
}

impl<D: Driver> SqlStore<D> {
    /// Locks the list of handlers, on databases where producers lock it too.
    async fn lock_routes(&self, conn: &mut D::Connection) -> Result<(), sqlx::Error> {
        let Some(lock) = &self.sql.lock_routes else { return Ok(()) };
        for _ in 0..LOCK_TRIES {
            match D::script(conn, safe(lock)).await {
                Err(sqlx::Error::Database(error)) if D::class_of(&*error) == ErrorClass::Retry => {}
                done => return done,
            }
            rollback::<D>(conn).await?;
            tokio::time::sleep(LOCK_PAUSE).await;
            begin::<D>(conn).await?;
        }
        Err(sqlx::Error::Io(std::io::Error::other(LOCKED)))
    }

    /// Runs one query outside of a transaction.
    pub(super) async fn read(
        &self,
        name: &'static str,
        sql: AssertSqlSafe<Arc<str>>,
        values: Vec<Value>,
        kinds: &'static [Kind],
    ) -> Result<Vec<Row>, StoreError> {
        self.read_on(&self.control, name, sql, values, kinds).await
    }

    pub(super) async fn read_on(
        &self,
        link: &Link<D>,
        name: &'static str,
        sql: AssertSqlSafe<Arc<str>>,
        values: Vec<Value>,
        kinds: &'static [Kind],
    ) -> Result<Vec<Row>, StoreError> {
        let read = || {
            self.call(name, async {
                let mut conn = link.borrow().await?;
                // Preparing a statement takes a round trip of its own.
                let rows = Native::<D>(&mut conn).query(Arc::clone(&sql.0), values.clone(), kinds).await?;
                conn.keep();
                Ok(rows)
            })
        };
        link.reconnecting(read).await
    }
}

fn route(row: &Row) -> Route {
    Route { record_type: row.text(0), handler: row.text(1) }
}
