//! Lists and repairs of held records.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;

use super::overview::Page;
use crate::{
    model::record::RecordId,
    store::{
        FailedRecord, Filter, HeldStore, Repair, StoreError,
        sql::{
            SqlStore,
            connection::call::{begin, commit},
            driver::{Driver, Kind},
            release::{fewer_held, resume_repaired},
            statements::{fill, list, together},
        },
    },
};

#[async_trait]
impl<D: Driver> HeldStore for SqlStore<D> {
    async fn held_ids(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<RecordId>, StoreError> {
        self.list_ids("held ids", &self.sql.held_ids, Page { filter, after, limit }).await
    }

    async fn held(&self, ids: &[RecordId]) -> Result<Vec<FailedRecord>, StoreError> {
        self.list_records("held", &self.sql.held, ids).await
    }

    async fn repair_held(&self, ids: &[RecordId], repair: &Repair) -> Result<usize, StoreError> {
        self.beside_workers(ids, |ids| async move {
            let mut conn = self.control.borrow().await?;
            begin::<D>(&mut conn).await?;
            let lock = fill(&self.sql.lock_held, &[("{ids}", list(ids.iter().copied()))]);
            let locked = D::query_text(&mut conn, lock, &[Kind::Int]).await?;
            let records = Vec::from_iter(locked.iter().map(|row| row.int(0)));
            self.repair_locked(&mut conn, &records, repair).await?;
            commit::<D>(&mut conn).await?;
            conn.keep();
            Ok(records.len())
        })
        .await
    }
}

impl<D: Driver> SqlStore<D> {
    /// Repairs held records that this transaction has locked.
    pub(super) async fn repair_locked(
        &self,
        conn: &mut D::Connection,
        ids: &[RecordId],
        repair: &Repair,
    ) -> Result<(), sqlx::Error> {
        if ids.is_empty() {
            return Ok(());
        }
        let all = [("{ids}", list(ids.iter().copied()))];
        let (mut stopping, mut waiting) = (BTreeSet::new(), BTreeMap::<RecordId, usize>::new());
        for row in D::query_text(conn, fill(&self.sql.held_behind, &all), &[Kind::Int; 2]).await? {
            let (id, behind) = (row.int(0), row.int(1));
            match id == behind {
                true => drop(stopping.insert(id)),
                false => *waiting.entry(behind).or_default() += 1,
            }
        }
        match repair {
            Repair::Retry => 0,
            Repair::Replace(payload) => {
                D::execute(conn, fill(&self.sql.replace_held, &all), vec![payload.clone().into()]).await?
            }
            Repair::Discard => D::execute(conn, fill(&self.sql.discard_held, &all), Vec::new()).await?,
        };
        if *repair == Repair::Discard && !waiting.is_empty() {
            D::script(conn, together([fewer_held(&self.sql, waiting)])).await?;
        }
        if *repair != Repair::Discard && !stopping.is_empty() {
            let ids = [("{ids}", list(stopping.iter().copied()))];
            D::execute(conn, fill(&self.sql.retry_held, &ids), Vec::new()).await?;
        }
        resume_repaired::<D>(conn, &self.sql, &stopping).await
    }
}
