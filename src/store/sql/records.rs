//! Reading records and settling lost replies.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use async_trait::async_trait;

use super::{
    SqlStore,
    cancel::still_due,
    connection::call::query,
    decode::DueRecords,
    driver::{Driver, Kind, Value},
    release::locked_releases,
    row_locks::{locked_records, locked_stops},
    statements::{fill, filled, list, safe, together},
};
use crate::{
    model::{
        instance::InstanceId,
        name::Name,
        record::{Record, RecordId, Settlement, Stop},
    },
    partition::{Partition, PartitionSet},
    rules::fetch::{
        horizon::{Bystanders, Head, Horizon, Server},
        witnesses::Witness,
    },
    store::{
        CLOSED, Completed, FenceRow, Handlers, IdScan, Pick, RecordStore, Resolution, SettleError, Settled,
        StoreError, Suspicion, WithoutHandler, WriteSet, cancelling::Cancelling,
    },
};

#[async_trait]
impl<D: Driver> RecordStore for SqlStore<D> {
    async fn fetch_by_partition(
        &self,
        partitions: &[Partition],
        pick: Pick<'_>,
    ) -> Result<Vec<Arc<Record>>, StoreError> {
        self.read_patiently("fetch by partition", async {
            let mut conn = self.poll.borrow().await?;
            let sql = &self.sql.fetch_by_partition;
            let records = D::fetch_by_partition(&mut conn, sql, partitions, pick).await?;
            self.sentinel
                .verify::<D>(&mut conn, (&self.sql, self.home.as_ref()), pick.skip, &records)
                .await?;
            conn.keep();
            Ok(records)
        })
        .await
    }

    async fn find_head(
        &self,
        partitions: PartitionSet,
        skip: &[RecordId],
        handlers: &Handlers,
    ) -> Result<Head, StoreError> {
        self.read_patiently("find head", async {
            let mut conn = self.poll.borrow().await?;
            let head = D::find_head(&mut conn, &self.sql, partitions, skip, handlers).await?;
            conn.keep();
            Ok(head)
        })
        .await
    }

    async fn allocate_xid(&self) -> Result<Option<(Witness, Server)>, StoreError> {
        self.call("draw number", async {
            let mut conn = self.poll.borrow().await?;
            let witness = D::allocate_xid(&mut conn, &self.sql).await?;
            conn.keep();
            Ok(witness)
        })
        .await
    }

    async fn find_bystanders(&self, numbers: &[i64]) -> Result<Option<Bystanders>, StoreError> {
        self.call("find bystanders", async {
            let mut conn = self.poll.borrow().await?;
            let found = D::find_bystanders(&mut conn, &self.sql, numbers).await?;
            conn.keep();
            Ok(found)
        })
        .await
    }

    async fn scan_by_id(&self, scan: IdScan<'_>) -> Result<(Vec<Arc<Record>>, Horizon), StoreError> {
        self.read_patiently("scan by id", async {
            let mut conn = self.poll.borrow().await?;
            let scanned = D::scan_by_id(&mut conn, &self.sql, scan).await?;
            self.sentinel
                .verify::<D>(&mut conn, (&self.sql, self.home.as_ref()), scan.pick.skip, &scanned.0)
                .await?;
            conn.keep();
            Ok(scanned)
        })
        .await
    }

    async fn version(&self) -> Result<Option<i64>, StoreError> {
        let Some(sql) = D::VERSION else { return Ok(None) };
        self.call("version", async {
            let mut conn = self.poll.borrow().await?;
            let rows = query::<D>(&mut conn, safe(&Arc::from(sql)), Vec::new(), &[Kind::Int]).await?;
            conn.keep();
            Ok(rows.first().map(|row| row.int(0)))
        })
        .await
    }

    async fn fetch_due(
        &self,
        partitions: PartitionSet,
        pick: Pick<'_>,
    ) -> Result<(Vec<Arc<Record>>, i64), StoreError> {
        self.read_patiently("fetch due", async {
            let mut conn = self.poll.borrow().await?;
            let (mut records, mut skip) = (Vec::new(), Cow::Borrowed(pick.skip));
            let mut cancelling = Cancelling::default();
            let changes = loop {
                let pick = Pick { skip: &skip, ..pick.after(&records) };
                let DueRecords { records: found, doubtful, changes } =
                    D::fetch_due(&mut conn, &self.sql.fetch_due, partitions, pick).await?;
                let full = found.len() >= pick.limit;
                let (kept, gone) =
                    still_due::<D>(&mut conn, &self.sql, (found, doubtful), &mut cancelling).await?;
                records.extend(kept);
                if gone.is_empty() || !full {
                    break changes;
                }
                // Replaces the records that are being cancelled by others that are due.
                skip.to_mut().extend(gone);
                skip.to_mut().extend(records.iter().map(|record: &Arc<Record>| record.delivery.id));
            };
            conn.keep();
            Ok((records, changes))
        })
        .await
    }

    async fn sample(
        &self,
        partitions: PartitionSet,
        pick: Pick<'_>,
        place: f64,
    ) -> Result<Option<RecordId>, StoreError> {
        self.sample_id(partitions, pick, place).await
    }

    async fn first_stops(
        &self,
        partitions: PartitionSet,
        limit: usize,
    ) -> Result<(Vec<Stop>, PartitionSet), StoreError> {
        self.read_first_stops(partitions, limit).await
    }

    async fn without_handler(
        &self,
        partitions: PartitionSet,
    ) -> Result<(Vec<WithoutHandler>, PartitionSet), StoreError> {
        self.read_without_handler(partitions).await
    }

    async fn stops_of(&self, keys: &[(Partition, Name)]) -> Result<Vec<Stop>, StoreError> {
        self.read_stops_of(keys).await
    }

    async fn suspicions(&self, partitions: PartitionSet) -> Result<Vec<Suspicion>, StoreError> {
        const KINDS: &[Kind] = &[Kind::Int, Kind::Int, Kind::Int];
        let lists = [("{partitions}", numbers(partitions))];
        let rows = self.read("suspicions", fill(&self.sql.suspicions, &lists), vec![], KINDS).await?;
        let suspicions = rows.iter().filter_map(|row| {
            let crashes = u32::try_from(row.int(1)).unwrap_or(u32::MAX);
            Some(Suspicion { partition: Partition::new(row.int(0))?, record: row.optional_int(2), crashes })
        });
        Ok(suspicions.collect())
    }

    async fn track_calls(
        &self,
        me: InstanceId,
        ended: &[RecordId],
        begun: &[(RecordId, Partition)],
    ) -> Result<(), StoreError> {
        let rows = begun
            .iter()
            .map(|(id, partition)| format!("({id}, {}, '{me}', {})", partition.number(), D::DIALECT.now));
        let values = [("{ids}", list(ended.iter().copied())), ("{rows}", Vec::from_iter(rows).join(", "))];
        let end = (!ended.is_empty()).then(|| filled(&self.sql.end_tracking_of, &values));
        let begin = (!begun.is_empty()).then(|| filled(&self.sql.track_call, &values));
        self.write("track call", &together(end.into_iter().chain(begin)).0, Vec::new()).await.map(drop)
    }

    async fn calm(&self, me: InstanceId, partitions: PartitionSet) -> Result<(), StoreError> {
        let lists = [("{partitions}", numbers(partitions))];
        self.call("calm", async {
            let mut conn = self.control.borrow().await?;
            let calm = fill(&self.sql.calm_partitions, &lists);
            D::execute(&mut conn, calm, vec![me.to_string().into()]).await?;
            let find = fill(&self.sql.calls_of_gone, &lists);
            let gone = query::<D>(&mut conn, find, Vec::new(), &[Kind::Int]).await?;
            if !gone.is_empty() {
                let gone = [("{ids}", list(gone.iter().map(|row| row.int(0))))];
                D::execute(&mut conn, fill(&self.sql.end_tracking_of, &gone), Vec::new()).await?;
            }
            conn.keep();
            Ok(())
        })
        .await
    }

    async fn settle(&self, fence: FenceRow, settlements: &[Settlement]) -> Result<Settled, SettleError> {
        self.settle_batch(fence, settlements).await
    }

    async fn find_locks(&self, set: &WriteSet) -> Result<BTreeSet<RecordId>, StoreError> {
        if D::DIALECT.has_one_writer() {
            return Ok(BTreeSet::new());
        }
        self.call("find locks", async {
            let mut conn = self.settle.borrow().await?;
            let mut locked = locked_records::<D>(&mut conn, &self.sql, &set.records).await?;
            locked.extend(locked_stops::<D>(&mut conn, &self.sql, &set.stops).await?);
            locked.extend(locked_releases::<D>(&mut conn, &self.sql, &set.releases).await?);
            conn.keep();
            Ok(locked)
        })
        .await
    }

    async fn probe_records(&self) -> Result<(), StoreError> {
        self.call("find locks", async {
            let mut conn = self.settle.borrow().await?;
            D::script(&mut conn, safe(&self.sql.probe_records)).await?;
            if self.settings.completed == Completed::Archive {
                D::script(&mut conn, safe(&self.sql.probe_archive)).await?;
            }
            conn.keep();
            Ok(())
        })
        .await
    }

    async fn resolve(&self, fence: FenceRow) -> Result<Resolution, StoreError> {
        let who = || vec![Value::from(fence.instance.to_string()), Value::Int(i64::from(fence.slot))];
        // It waits for the end of the write in doubt, which can outlast the lock timeout of settles.
        let link = if D::DIALECT.has_one_writer() { &self.settle } else { &self.control };
        self.call("resolve", async {
            let mut conn = link.borrow().await?;
            let mut invalidate = who();
            invalidate.push(Value::Int(fence.counter));
            D::execute(&mut conn, safe(&self.sql.invalidate_fence), invalidate).await?;
            let rows = query::<D>(&mut conn, safe(&self.sql.read_fence), who(), &[Kind::Int]).await?;
            conn.keep();
            Ok(fence.resolution(rows.first().map_or(CLOSED, |row| row.int(0))))
        })
        .await
    }
}

pub(super) fn numbers(partitions: PartitionSet) -> String {
    list(partitions.iter().map(|partition| i64::from(partition.number())))
}
