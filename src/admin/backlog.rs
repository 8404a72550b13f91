//! Counts and discards all undelivered records of a handler.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{
    Admin, Backlog,
    fleet::{Fleet, Member},
};
use crate::{
    model::record::RecordId,
    store::{ErrorClass, StoreError},
};

/// The most records that one transaction deletes.
const DISCARDED_AT_ONCE: usize = 500;
/// A worker whose memory has just filled up reads the pauses only after this many of its poll intervals.
pub(super) const MOST_POLLS_UNTIL_PAUSED: u32 = 4;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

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
            for record in page.records {
                backlog.of(record.stage).value += 1;
            }
            next = page.next;
        }
        Ok(backlog)
    }

    /// Deletes the undelivered records that are stored under this handler id, in every state, and returns their number. That
    /// includes delayed records which are not due yet. Records that are created after it has begun stay, as do dead letters,
    /// completed records and dedup keys. The other members of its group resume in order.
    ///
    /// The handler must be paused, unless no live worker has it. This first waits until each live worker that has it has
    /// confirmed the pause.
    ///
    /// Each transaction then deletes up to 500 records, the newest first, and passes their number to `progress`. Calls in
    /// flight still finish.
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
    /// so call it again. If a worker has not confirmed within four of its poll intervals plus twice its stale timeout, the error
    /// names it, and nothing is deleted. In claimed mode, a starting worker counts as live only once its first report is stored.
    pub async fn discard_backlog(
        &self,
        handler: &str,
        mut progress: impl FnMut(usize),
    ) -> Result<u64, StoreError> {
        self.require_inactive(handler).await?;
        // Pages descend, so the first one excludes all later records. Held records also go before those that would release them.
        let mut page = self.store.undelivered(handler, RecordId::MAX).await?;
        self.await_pause(handler).await?;
        let mut discarded = 0;
        loop {
            if !page.records.is_empty() {
                self.require_inactive(handler).await?;
            }
            let ids = Vec::from_iter(page.records.iter().map(|record| record.id));
            discarded += self.discard_paced(&ids, &mut progress).await?;
            let Some(to) = page.next else { break };
            page = self.store.undelivered(handler, to).await?;
        }
        self.tell_workers();
        Ok(discarded)
    }

    /// Deletes the records in this order, and returns how many were still there.
    pub(super) async fn discard_paced(
        &self,
        ids: &[RecordId],
        progress: &mut impl FnMut(usize),
    ) -> Result<u64, StoreError> {
        let mut discarded = 0;
        for ids in ids.chunks(DISCARDED_AT_ONCE) {
            let began = Instant::now();
            let count = self.store.discard_undelivered(ids).await?;
            discarded += count as u64;
            progress(count);
            // Leaves half of the time to others. On SQLite, producers would otherwise never get the write lock.
            sleep(began.elapsed()).await;
        }
        Ok(discarded)
    }

    /// Until a worker has applied the pause, it can deliver deleted records from its memory.
    async fn await_pause(&self, handler: &str) -> Result<(), StoreError> {
        let (changes, began) = (self.store.changes().await?, Instant::now());
        loop {
            let waited = began.elapsed();
            let fleet = self.require_inactive(handler).await?;
            let mut is_pending = false;
            for member in fleet.members.iter().filter(|member| member.live) {
                match confirmation(member, handler, changes) {
                    Confirmation::NotNeeded | Confirmation::Given => {}
                    Confirmation::DueWithin(limit) if waited < limit => is_pending = true,
                    Confirmation::DueWithin(limit) => {
                        let problem = format!(
                            "the worker {:?} ({}) has not confirmed the pause of {handler} within {} s, so nothing was \
                             deleted; check its log or stop it, and try again",
                            member.instance.name,
                            member.instance.id,
                            limit.as_secs()
                        );
                        return Err(StoreError::new("discard", ErrorClass::Refused, problem));
                    }
                }
            }
            if !is_pending {
                return Ok(());
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Fails if a live worker has the handler, and it is not paused.
    async fn require_inactive(&self, handler: &str) -> Result<Fleet, StoreError> {
        let fleet = self.fleet().await?;
        if fleet.has_handler(handler) && !fleet.paused.iter().any(|id| id.as_str() == handler) {
            let problem = format!(
                "a live worker has the handler; pause it first with `keylane handlers pause {handler}`"
            );
            return Err(StoreError::new("discard", ErrorClass::Refused, problem));
        }
        Ok(fleet)
    }
}

/// What a worker's report says about a pause.
enum Confirmation {
    NotNeeded,
    Given,
    DueWithin(Duration),
}

/// `changes` is a count of the cluster's changes that includes the pause.
fn confirmation(Member { report, stale, .. }: &Member, handler: &str, changes: i64) -> Confirmation {
    // A worker that has not reported its handlers may have any.
    if !report.handlers.is_empty() && report.handler(handler).is_none() {
        return Confirmation::NotNeeded;
    }
    if report.paused.changes >= changes && report.paused.ids.iter().any(|id| id == handler) {
        return Confirmation::Given;
    }
    // Leaves time for the next report, and for a worker that crashes just before it to count as dead.
    Confirmation::DueWithin(
        Duration::from_millis(report.poll_interval_ms) * MOST_POLLS_UNTIL_PAUSED + *stale * 2,
    )
}
