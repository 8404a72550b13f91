//! Counts and discards all undelivered records of a handler.

use tokio::time::{Instant, sleep};

use super::{Admin, Backlog};
use crate::{
    model::record::RecordId,
    store::{ErrorClass, StoreError},
};

/// The most records that one transaction deletes.
const DISCARDED_AT_ONCE: usize = 500;
/// Workers notice a pause within about two poll intervals.
const POLLS_UNTIL_PAUSED: u32 = 3;

impl Admin {
    /// Counts the records that [`discard_backlog`](Self::discard_backlog) would delete. Unlike
    /// [`overview`](Self::overview), it is exact, and reads the whole record table.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let backlog = admin.count_backlog("mailer").await?;
    /// assert_eq!((backlog.failed.value, backlog.scheduled.value), (1, 0));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn count_backlog(&self, handler: &str) -> Result<Backlog, StoreError> {
        let (mut backlog, mut next) = (Backlog::default(), Some(RecordId::MAX));
        while let Some(to) = next {
            let page = self.store.undelivered(handler, to).await?;
            for (_, stage) in page.records {
                backlog.of(stage).value += 1;
            }
            next = page.next;
        }
        Ok(backlog)
    }

    /// Deletes the undelivered records that are stored under this handler id, in every state, and returns their number. That
    /// includes delayed records which are not due yet. Records that are scheduled after it has begun stay, as do dead letters,
    /// completed records and dedup keys. The other members of its group resume in order.
    ///
    /// The handler must be paused, unless no live worker has it. Live workers first get three poll intervals to notice the
    /// pause. Each transaction then deletes up to 500 records, the newest first, and passes their number to `progress`.
    ///
    /// Calls in flight still finish. In claimed mode, wait for them before you resume the handler, or a worker may deliver
    /// records that it had already claimed.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// admin.pause_handler("mailer").await?;
    /// admin.discard_backlog("mailer", |count| println!("deleted {count} more")).await?;
    /// admin.resume_handler("mailer").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The database's, or [`ErrorClass::Refused`] if a live worker may call the handler. Earlier transactions stay committed,
    /// so call it again.
    pub async fn discard_backlog(
        &self,
        handler: &str,
        mut progress: impl FnMut(usize),
    ) -> Result<u64, StoreError> {
        let has_workers = self.require_inactive(handler).await?;
        // Pages descend, so the first one excludes all later records. Held records also go before those that would release them.
        let mut page = self.store.undelivered(handler, RecordId::MAX).await?;
        if has_workers {
            // Until then, they could still deliver pending records from memory.
            sleep(self.poll_interval * POLLS_UNTIL_PAUSED).await;
        }
        let mut discarded = 0;
        loop {
            if !page.records.is_empty() {
                self.require_inactive(handler).await?;
            }
            for records in page.records.chunks(DISCARDED_AT_ONCE) {
                let (ids, began) = (Vec::from_iter(records.iter().map(|(id, _)| *id)), Instant::now());
                let count = self.store.discard_undelivered(&ids).await?;
                discarded += count as u64;
                progress(count);
                // Leaves half of the time to others. On SQLite, producers would otherwise never get the write lock.
                sleep(began.elapsed()).await;
            }
            let Some(to) = page.next else { break };
            page = self.store.undelivered(handler, to).await?;
        }
        self.tell_workers();
        Ok(discarded)
    }

    /// Fails if a live worker may call the handler. Returns whether one has it.
    async fn require_inactive(&self, handler: &str) -> Result<bool, StoreError> {
        let fleet = self.fleet().await?;
        let has_workers = fleet.has_handler(handler);
        if has_workers && !fleet.paused.iter().any(|id| id.as_str() == handler) {
            let problem = format!(
                "a live worker has the handler; pause it first with `keylane handlers pause {handler}`"
            );
            return Err(StoreError::new("discard", ErrorClass::Refused, problem));
        }
        Ok(has_workers)
    }
}
