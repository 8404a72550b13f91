//! Deletes a key from every table. No index finds its finished rows, so the tables are read in windows of ids.

use std::time::Duration;

use crate::{
    model::record::RecordId,
    partition::Partition,
    store::{
        Erased, ErrorClass, StoreError,
        sql::{
            Role, Session, SqlStore,
            connection::call::{begin, commit},
            dialect::Family,
            driver::{
                Driver,
                Kind::{Int, Text},
            },
            statements::{fill, list},
        },
    },
};

const WINDOW: usize = 25_000;
const DELETED_AT_ONCE: usize = 500;
/// A settle locks the same records in another order, so the two can deadlock.
pub(super) const TRIES: usize = 6;
const CHECKPOINT_WAIT: Duration = Duration::from_millis(200);

impl<D: Driver> SqlStore<D> {
    pub(super) async fn erase_rows(&self, key: &str, dry_run: bool) -> Result<Erased, StoreError> {
        let mut erased = Erased::default();
        // Records move on to the other tables, so in this order none escapes.
        let records = self.find("record", "status <> 1", key, &mut erased).await?;
        for ids in records.chunks(DELETED_AT_ONCE) {
            let mut tries = 1;
            let claimed_for = loop {
                match self.erase_records(ids, dry_run).await {
                    Err(error) if error.class == ErrorClass::Retry && tries < TRIES => tries += 1,
                    done => break done?,
                }
            };
            erased.claimed_for = erased.claimed_for.max(claimed_for);
        }
        erased.records = records.len() as u64;
        let archived = self.find("archive", "1 = 0", key, &mut erased).await?;
        let letters = self.find("dead_letter", "1 = 1", key, &mut erased).await?;
        (erased.archived, erased.dead_letters) = (archived.len() as u64, letters.len() as u64);
        for (ids, delete) in [(archived, &self.sql.delete_archived), (letters, &self.sql.delete_dead_letters)]
        {
            for ids in ids.chunks(DELETED_AT_ONCE).filter(|_| !dry_run) {
                self.write("erase", &fill(delete, &[("{ids}", list(ids.iter().copied()))]).0, Vec::new())
                    .await?;
            }
        }
        erased.dedup_keys = self.erase_dedup_keys(key, dry_run).await?;
        if !dry_run {
            let lanes =
                fill(&self.sql.erase_lanes, &[("{partitions}", Partition::of(key).number().to_string())]);
            self.write("erase", &lanes.0, vec![key.into(), key.into()]).await?;
            if let Some(lock_row) = &self.sql.erase_key {
                self.write("erase", lock_row, vec![key.into()]).await?;
            }
            if D::FAMILY == Family::Sqlite {
                self.truncate_log().await?;
            }
        }
        Ok(erased)
    }

    /// SQLite's log keeps former versions of pages. Writers wait while a checkpoint waits for readers, so each try is brief.
    async fn truncate_log(&self) -> Result<(), StoreError> {
        let session = Session { role: Role::Control, timeout: CHECKPOINT_WAIT, async_commit: false };
        for _ in 0..TRIES {
            let busy = self.call("erase", async {
                let mut conn = D::open_session(&self.pool, session).await?;
                D::query_text(&mut conn, fill("PRAGMA wal_checkpoint(TRUNCATE)", &[]), &[Int]).await
            });
            match busy.await {
                Ok(busy) if busy.iter().all(|row| row.int(0) == 0) => return Ok(()),
                Err(error) if error.class != ErrorClass::Retry => return Err(error),
                _ => tokio::time::sleep(CHECKPOINT_WAIT).await,
            }
        }
        tracing::warn!(target: "keylane", "erased rows remain in SQLite's log because a transaction is open: erase again once it has ended");
        Ok(())
    }

    /// The ids of the key's rows, the newest first. Notes the newest in `erased`, and the handlers of those that meet the
    /// condition `is_undelivered`.
    async fn find(
        &self,
        table: &str,
        is_undelivered: &str,
        key: &str,
        erased: &mut Erased,
    ) -> Result<Vec<RecordId>, StoreError> {
        let (mut ids, mut to) = (Vec::new(), RecordId::MAX);
        loop {
            let mut bounds = vec![
                ("{table}", table.to_owned()),
                ("{to}", to.to_string()),
                ("{limit}", WINDOW.to_string()),
            ];
            let window = self.by_index("erase", fill(&self.sql.event_window, &bounds), &[Int, Int]).await?;
            let Some(from) = window.first().and_then(|row| row.optional_int(1)) else { return Ok(ids) };
            bounds.extend([("{from}", from.to_string()), ("{given}", is_undelivered.to_owned())]);
            let rows = self
                .read("erase", fill(&self.sql.rows_of_key, &bounds), vec![key.into()], &[Int, Text])
                .await?;
            for handler in rows.iter().filter_map(|row| row.optional_text(1)) {
                *erased.undelivered.entry(handler).or_default() += 1;
            }
            erased.newest = erased.newest.max(rows.first().map(|row| row.int(0)));
            ids.extend(rows.iter().map(|row| row.int(0)));
            let Some(below) = from.checked_sub(1) else { return Ok(ids) };
            to = below;
        }
    }

    /// Returns the longest time left of their claims.
    async fn erase_records(&self, ids: &[RecordId], dry_run: bool) -> Result<Duration, StoreError> {
        self.call("erase", async {
            let mut conn = self.control.borrow().await?;
            begin::<D>(&mut conn).await?;
            let lock = fill(&self.sql.erased_links, &[("{ids}", list(ids.iter().copied()))]);
            let rows = D::query_text(&mut conn, lock, &[Text, Int]).await?;
            if !dry_run {
                self.delete_locked(&mut conn, &ids.iter().copied().collect()).await?;
            }
            commit::<D>(&mut conn).await?;
            conn.keep();
            let ages = rows.iter().filter(|row| row.optional_text(0).is_some()).map(|row| row.int(1));
            Ok(Duration::from_micros(ages.fold(0, i64::min).unsigned_abs()))
        })
        .await
    }

    async fn erase_dedup_keys(&self, key: &str, dry_run: bool) -> Result<u64, StoreError> {
        let (mut count, mut after) = (0, String::new());
        loop {
            let page = fill(&self.sql.dedup_page, &[("{limit}", WINDOW.to_string())]);
            let page = self.read("erase", page, vec![after.into()], &[Text, Text]).await?;
            let meant = Vec::from_iter(
                page.iter().filter(|row| row.optional_text(1).as_deref() == Some(key)).map(|row| row.text(0)),
            );
            count += meant.len() as u64;
            for keys in meant.chunks(DELETED_AT_ONCE).filter(|_| !dry_run) {
                let parameters =
                    Vec::from_iter((1..=keys.len()).map(|place| D::DIALECT.parameter(place + 1))).join(", ");
                let delete = fill(&self.sql.delete_dedup_keys, &[("{rows}", parameters)]);
                let values = [key].into_iter().chain(keys.iter().map(String::as_str));
                self.write("erase", &delete.0, values.map(Into::into).collect()).await?;
            }
            let Some(last) = page.get(WINDOW - 1) else { return Ok(count) };
            after = last.text(0);
        }
    }
}
