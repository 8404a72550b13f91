//! Erases a key, and waits until no worker has its records in memory.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Admin, Erased};
use crate::{
    partition::Partition,
    store::{ErrorClass, StoreError},
};

/// Twice the default of `cluster.handover_timeout`, within which an owner finishes its calls.
const LONGEST_WAIT: Duration = Duration::from_secs(120);

impl Admin {
    /// Deletes the records of a key, whatever their status, its archived records and its dead letters. So it does with the
    /// dedup keys that contain the key as a whole word, or belong to its delayed records. A dry run only counts.
    ///
    /// It returns once no worker can start another call for these records: the key's owner has released its partition, or
    /// in claimed mode their claims have expired. Events that are committed after it has begun may remain. It reads
    /// the whole of each table.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let found = admin.erase_key("order-42", true).await?;
    /// assert_eq!(admin.erase_key("order-42", false).await?, found);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The database's, a schema before version 8, or an owner that has not responded in two minutes. Call it again.
    pub async fn erase_key(&self, key: &str, dry_run: bool) -> Result<Erased, StoreError> {
        if self.store.requests().await?.is_none() {
            return Err(StoreError::new(
                "erase",
                ErrorClass::Setup,
                "it needs schema 8: run `keylane migrate`",
            ));
        }
        let erased = self.store.erase(key, dry_run).await?;
        if !dry_run {
            sleep(erased.claimed_for).await;
            self.until_released(Partition::of(key)).await?;
        }
        Ok(erased)
    }

    /// Whoever claims the partition from now on fetches after the deletion.
    async fn until_released(&self, partition: Partition) -> Result<(), StoreError> {
        let claim = async || {
            let found = self.store.partitions().await?.into_iter().find(|found| found.partition == partition);
            Ok::<_, StoreError>(found.and_then(|found| Some((found.owner?, found.generation.0))))
        };
        let Some((owner, generation)) = claim().await? else { return Ok(()) };
        self.store
            .request(&|requests| {
                let asked = requests.releases.entry(partition.number()).or_default();
                *asked = generation.max(*asked);
            })
            .await?;
        let began = Instant::now();
        while claim().await? == Some((owner, generation)) {
            if !self.fleet().await?.is_served(partition) {
                // A frozen owner could otherwise wake up, renew its lease and continue from memory.
                return self.store.evict(owner, None).await.map(drop);
            }
            if began.elapsed() > LONGEST_WAIT {
                let problem = format!(
                    "the rows are deleted, but instance {owner} may still deliver them from memory, as versions before 0.1.3 \
                     do: restart it, and erase again"
                );
                return Err(StoreError::new("erase", ErrorClass::Resource, problem));
            }
            sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }
}
