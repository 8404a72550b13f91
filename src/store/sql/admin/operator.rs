//! Requests to the workers, and repairs of waiting records.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;

use crate::{
    model::record::{RecordId, Undelivered},
    store::{
        BacklogPage, Erased, History, OperatorStore, Repair, Requests, StoreError,
        sql::{
            SqlStore,
            connection::call::{begin, commit},
            driver::{Driver, Kind, Row},
            release::resume_repaired,
            statements::{fill, list, safe},
        },
    },
};

fn requests_in(rows: &[Row]) -> Requests {
    rows.first().and_then(|row| serde_json::from_str(&row.text(0)).ok()).unwrap_or_default()
}

#[async_trait]
impl<D: Driver> OperatorStore for SqlStore<D> {
    async fn requests(&self) -> Result<Requests, StoreError> {
        Ok(requests_in(&self.by_index("requests", safe(&self.sql.requests), &[Kind::Text]).await?))
    }

    async fn request(&self, change: &(dyn for<'r> Fn(&'r mut Requests) + Sync)) -> Result<(), StoreError> {
        self.call("request", async {
            let mut conn = self.control.borrow().await?;
            begin::<D>(&mut conn).await?;
            D::script(&mut conn, safe(&self.sql.count_change)).await?;
            let mut requests =
                requests_in(&D::query_text(&mut conn, safe(&self.sql.requests), &[Kind::Text]).await?);
            change(&mut requests);
            let json = serde_json::to_string(&requests).map_err(|error| sqlx::Error::Encode(error.into()))?;
            D::execute(&mut conn, safe(&self.sql.set_requests), vec![json.into()]).await?;
            commit::<D>(&mut conn).await?;
            conn.keep();
            Ok(())
        })
        .await
    }

    async fn repair_waiting(&self, ids: &[RecordId], repair: &Repair) -> Result<usize, StoreError> {
        let lock = if matches!(repair, Repair::Replace(_)) {
            &self.sql.lock_not_due
        } else {
            &self.sql.lock_waiting
        };
        self.beside_workers(ids, |ids| async move {
            let mut conn = self.control.borrow().await?;
            begin::<D>(&mut conn).await?;
            let lock = fill(lock, &[("{ids}", list(ids.iter().copied()))]);
            let ids = BTreeSet::from_iter(
                D::query_text(&mut conn, lock, &[Kind::Int]).await?.iter().map(|row| row.int(0)),
            );
            let locked = [("{ids}", list(ids.iter().copied()))];
            match repair {
                _ if ids.is_empty() => {}
                Repair::Discard => self.delete_locked(&mut conn, &ids).await?,
                Repair::Retry | Repair::Replace(_) => {
                    if let Repair::Replace(payload) = repair {
                        let replace = fill(&self.sql.replace_held, &locked);
                        D::execute(&mut conn, replace, vec![payload.clone().into()]).await?;
                    }
                    self.restart_failing(&mut conn, ids.iter().copied().collect()).await?;
                    D::script(&mut conn, fill(&self.sql.make_due, &locked)).await?;
                }
            }
            commit::<D>(&mut conn).await?;
            conn.keep();
            Ok(ids.len())
        })
        .await
    }

    async fn replace_together(
        &self,
        ids: &[RecordId],
        retrying: &[RecordId],
        payload: &[u8],
    ) -> Result<Vec<RecordId>, StoreError> {
        self.replace_copies(ids, retrying, payload).await
    }

    async fn undelivered(&self, handler: &str, to: RecordId) -> Result<BacklogPage, StoreError> {
        self.backlog_page(handler, to).await
    }

    async fn discard_undelivered(&self, ids: &[RecordId]) -> Result<usize, StoreError> {
        self.discard_in_any_state(ids).await
    }

    async fn changes(&self) -> Result<i64, StoreError> {
        let rows = self.read("find discards", safe(&self.sql.changes), Vec::new(), &[Kind::Int]).await?;
        Ok(rows.first().map_or(0, |row| row.int(0)))
    }

    async fn existing(&self, ids: &[RecordId]) -> Result<Vec<RecordId>, StoreError> {
        let sql = fill(&self.sql.existing, &[("{ids}", list(ids.iter().copied()))]);
        Ok(self
            .read("find discards", sql, Vec::new(), &[Kind::Int])
            .await?
            .iter()
            .map(|row| row.int(0))
            .collect())
    }

    async fn erase(&self, key: &str, dry_run: bool) -> Result<Erased, StoreError> {
        self.erase_rows(key, dry_run).await
    }

    async fn marks(
        &self,
        of: History,
        ids: &[RecordId],
    ) -> Result<BTreeMap<RecordId, Undelivered>, StoreError> {
        if ids.is_empty() {
            return Ok(BTreeMap::new());
        }
        let sql = fill(&self.sql.marks, &[super::monitor::table(of), ("{ids}", list(ids.iter().copied()))]);
        let rows = self.by_index("marks", sql, &[Kind::Int; 2]).await?;
        Ok(rows.iter().filter_map(|row| Some((row.int(0), Undelivered::from_code(row.int(1))?))).collect())
    }
}

impl<D: Driver> SqlStore<D> {
    /// Deletes records, and resumes the lanes that they have stopped.
    pub(super) async fn delete_locked(
        &self,
        conn: &mut D::Connection,
        ids: &BTreeSet<RecordId>,
    ) -> Result<(), sqlx::Error> {
        for sql in [&self.sql.delete_records, &self.sql.end_tracking_of] {
            D::script(conn, fill(sql, &[("{ids}", list(ids.iter().copied()))])).await?;
        }
        resume_repaired::<D>(conn, &self.sql, ids).await
    }
}
