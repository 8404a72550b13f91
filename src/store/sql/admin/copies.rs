//! Replaces the payloads of an event's records in one transaction, so that repairing one releases no other with the old payload.

use std::collections::BTreeSet;

use super::erase::TRIES;
use crate::{
    model::record::RecordId,
    store::{
        ErrorClass, Repair, StoreError,
        sql::{
            SqlStore,
            connection::call::{begin, commit},
            driver::{Driver, Kind},
            release::resume_repaired,
            statements::{fill, list},
        },
    },
};

impl<D: Driver> SqlStore<D> {
    pub(super) async fn replace_copies(
        &self,
        ids: &[RecordId],
        retrying: &[RecordId],
        payload: &[u8],
    ) -> Result<Vec<RecordId>, StoreError> {
        let mut tries = 1;
        loop {
            // A worker may be settling the same records, which can deadlock.
            match self.call("repair", self.replace_once(ids, retrying, payload)).await {
                Err(error) if error.class == ErrorClass::Retry && !error.timed_out && tries < TRIES => {
                    tries += 1
                }
                done => return done,
            }
        }
    }

    async fn replace_once(
        &self,
        ids: &[RecordId],
        retrying: &[RecordId],
        payload: &[u8],
    ) -> Result<Vec<RecordId>, sqlx::Error> {
        let among = |ids: &BTreeSet<RecordId>| [("{ids}", list(ids.iter().copied()))];
        let mut conn = self.control.borrow().await?;
        begin::<D>(&mut conn).await?;
        let (mut rest, mut locked) =
            (BTreeSet::from_iter(ids.iter().copied()), <[BTreeSet<_>; 3]>::default());
        // Waiting records come last, which leaves them the least time to become due before the commit.
        for (lock, ids) in
            [&self.sql.lock_failed, &self.sql.lock_held, &self.sql.lock_not_due].into_iter().zip(&mut locked)
        {
            if !rest.is_empty() {
                let rows = D::query_text(&mut conn, fill(lock, &among(&rest)), &[Kind::Int]).await?;
                ids.extend(rows.iter().map(|row| row.int(0)));
                rest.retain(|id| !ids.contains(id));
            }
        }
        let [failed, held, waiting] = &locked;
        let replace = Repair::Replace(payload.to_vec());
        self.repair_locked(&mut conn, &Vec::from_iter(held.iter().copied()), &replace).await?;
        if !failed.is_empty() {
            D::execute(
                &mut conn,
                fill(&self.sql.repair_replace, &among(failed)),
                vec![payload.to_vec().into()],
            )
            .await?;
            D::script(&mut conn, fill(&self.sql.end_tracking_of, &among(failed))).await?;
            resume_repaired::<D>(&mut conn, &self.sql, failed).await?;
        }
        if !waiting.is_empty() {
            D::execute(
                &mut conn,
                fill(&self.sql.replace_held, &among(waiting)),
                vec![payload.to_vec().into()],
            )
            .await?;
        }
        let due = BTreeSet::from_iter(retrying.iter().copied().filter(|id| waiting.contains(id)));
        if !due.is_empty() {
            self.restart_failing(&mut conn, due.iter().copied().collect()).await?;
            D::script(&mut conn, fill(&self.sql.make_due, &among(&due))).await?;
        }
        commit::<D>(&mut conn).await?;
        conn.keep();
        Ok(locked.into_iter().flatten().collect())
    }
}
