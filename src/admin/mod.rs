//! Inspecting and repairing an outbox: instances, partitions, stopped lanes and failed records.
//!
//! ```
//! use keylane::{Outbox, admin::Filter, memory::MemoryPool};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let outbox = Outbox::builder(MemoryPool::new()).build().await?;
//! outbox.migrate().await?;
//! let admin = outbox.admin();
//!
//! // A page of a hundred; the next one begins after the last record of this one.
//! let of_mailer = Filter::all().handler("mailer");
//! let page = admin.failed(&of_mailer, 0, 100).await?;
//! let next = page.last().map(|record| record.id);
//!
//! // All that has failed for this handler is delivered again, a thousand records per call.
//! let mut after = 0;
//! while let Some(next) = admin.retry_all(&of_mailer, after).await?.next {
//!     after = next;
//! }
//! # assert_eq!(next, None);
//! # Ok(())
//! # }
//! ```

mod backlog;
mod copies;
mod dead_letters;
mod erase;
mod explain;
mod explain_workers;
pub(crate) mod fleet;
mod groups;
mod held;
mod history;
mod liveness;
mod overview;
mod payloads;
mod records;
mod renames;
mod repair;
mod replay;
mod retention;
mod retirement;
mod routes;
mod schedules;
mod search;
mod settled;
mod setup;
mod timeline;
mod troubled;
mod types;
pub(crate) mod unhandled;
mod waiting;

use std::{sync::Arc, time::Duration};

pub use self::schedules::{ScheduleState, ScheduleStatus};
pub use self::{
    copies::Copies,
    explain::{Explanation, Reason},
    groups::ErrorGroup,
    overview::{HandlerStatus, Overview, PartitionStatus, Worker},
    payloads::{PayloadError, check_payload},
    records::{Failures, RecordDetail},
    repair::Repairable,
    replay::Replay,
    retirement::{Retirement, RetirementBacklog},
    routes::{PublishError, Unpublished},
    search::Found,
    settled::SettledError,
    timeline::{HistoryEvent, KeyHistory},
    troubled::TroubledWorker,
    types::TypeBacklog,
    unhandled::Unhandled,
    waiting::LaneCursor,
};
use crate::{
    config::RetentionConfig,
    model::record::RecordId,
    state::wake::notifications::Announcer,
    store::{PURGED_AT_ONCE, Sought, Store, StoreError},
    support::commit_wake::CommitWake,
    telemetry::MonitoringConfig,
};
pub use crate::{
    model::{
        instance::{Generation, InstanceId, InstanceState},
        record::{Lane, Status, StopReason},
    },
    store::{
        Counts, DeadLetter, Erased, FailedRecord, FailureSummary, Filter, HistoryRecord, Instance,
        PartitionOwner, RecordOutcome, Repair, Rights, StoppedLane, Warning, WarningKind,
    },
    telemetry::{
        Alarm, AlarmKind, Stall, StallCause, Trouble, TroubleCause,
        backlog::{Backlog, Count, Stage},
        report::Activity,
    },
};

/// The most failed records that one transaction repairs. Up to a thousand
/// held records may return behind each of them in the same transaction.
const STEP: usize = 100;
/// The records of one [`Admin::retry_all`]. Finding them and telling the workers costs as much as several transactions.
const RETRY_STEP: usize = 10 * STEP;

/// A handle for inspecting an outbox and repairing its records; see the [module](self). It needs no handlers and no
/// workers and is cheap to clone.
///
/// | Subject | Methods |
/// | --- | --- |
/// | overview | `overview`, `counts`, `instances`, `partitions`, `stopped_lanes`, `waiting_lanes`, `most_held`, `schedules` |
/// | any records, by id and state | `repair` |
/// | one failed, retrying, scheduled, unroutable or undecodable record | `retry`, `discard`, `replace_payload` |
/// | all handlers' copies of an event | `other_copies`, `replace_copies` |
/// | failed records | `failed`, `retry_records`, `discard_records`; `retry_all` changes 1,000 per call, including those in slow retries, `discard_all` and `replace_all` 100 |
/// | held records | `held`, `replace_held_payload`, `discard_held`, `discard_all_held`; `discard_all_held_with` reports progress |
/// | all undelivered records of a handler | `count_backlog`, `discard_backlog` |
/// | one record type of a handler | `retire_type`, `count_type`, `discard_type` |
/// | the effect of a retirement | `preview_retirement`, `count_retirement` |
/// | dead letters | `dead_letters`, `retry_dead_letter`, `retry_dead_letters`, `discard_dead_letter`, `discard_dead_letters` |
/// | diagnosis | `history`, `explain_key`, `explain_record`, `explain_event`, `record`, `records`, `slow_retries`, `failures`, `held_behind`, `warnings`, `unpublished` |
/// | maintenance | `pause_handler`, `resume_handler`, `replay`, `drain`, `retire_handler`, `publish_handler`, `purge`, `erase_key` |
///
/// Lists are ordered by record id: pass the last id, or a bulk call's `next`, as `after`. Only `waiting_lanes`
/// pages by a cursor, and `history` backwards. Filters by key or
/// partition use an index. A filter by handler alone scans all failed records or stopped lanes. `counts` scans
/// the whole record table, so poll `overview` instead.
#[derive(Clone)]
pub struct Admin {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) table_prefix: String,
    pub(crate) retention: RetentionConfig,
    pub(crate) monitoring: MonitoringConfig,
    /// The stale timeout for workers whose report is unreadable.
    pub(crate) stale_after: Duration,
    pub(crate) wake: CommitWake,
    pub(crate) announcer: Option<Arc<Announcer>>,
}

impl std::fmt::Debug for Admin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admin").field("table_prefix", &self.table_prefix).finish_non_exhaustive()
    }
}

/// The result of one step of a bulk repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "a step changes only some records: continue after `next`"]
pub struct Step {
    /// The number of records that the step has changed. It is lower than the number of records read if
    /// another process was faster.
    pub changed: usize,
    /// The record after which the next step begins. `None` if no matching record is left.
    pub next: Option<RecordId>,
}

impl Admin {
    /// Counts records by status and stopped lanes by reason. Reads the whole record table.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let counts = admin.counts().await?;
    /// assert_eq!(counts.of(Status::Failed), 1);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn counts(&self) -> Result<Counts, StoreError> {
        self.store.counts().await
    }

    /// Lists live instances, then stopped and dead ones, the latest first. Rows of ended instances stay for
    /// `cluster.purge_instances_after`.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// for instance in admin.instances(100).await? {
    ///     println!("{}: {:?}, {} partitions", instance.name, instance.state, instance.partitions);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn instances(&self, limit: usize) -> Result<Vec<Instance>, StoreError> {
        self.store.instances(limit).await
    }

    /// Lists all partitions with their owners, in the order of their numbers.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let free = admin.partitions().await?.iter().filter(|partition| partition.owner.is_none()).count();
    /// assert_eq!(free, 0);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn partitions(&self) -> Result<Vec<PartitionOwner>, StoreError> {
        self.store.partitions().await
    }

    /// Drains an instance: it finishes its calls, hands its partitions over to the other instances, and
    /// stops, as if its service had called [`shutdown`](crate::Running::shutdown). The instance does not join
    /// again until its process starts workers again. Its service learns of it by
    /// [`Finished::Drained`](crate::Finished::Drained). Returns false if no active instance has this id.
    ///
    /// If the instance is evicted before it has read the request (its connection to the database was lost),
    /// it joins again with a new id. If the drained instance was the only one, nothing is delivered. An instance that has
    /// [ejected itself](field@crate::ClusterConfig::auto_eject) is not active and will rejoin, so stop its process instead.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(admin.drain(running.instance()).await?);
    /// assert!(matches!(running.finished().await, Finished::Drained { .. }));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn drain(&self, instance: InstanceId) -> Result<bool, StoreError> {
        self.store.drain(instance).await
    }

    /// Lists stopped lanes whose stopping record has an id above `after`, in the order of these ids.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// for stopped in admin.stopped_lanes(&Filter::all(), 0, 100).await? {
    ///     println!("{}: {}, {} records wait", stopped.lane.key, stopped.reason, stopped.held);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn stopped_lanes(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<StoppedLane>, StoreError> {
        self.store.stopped_lanes(filter, after, limit).await
    }

    /// Lists failed records with an id above `after` and their payloads, in id order. A page is held in
    /// memory: if payloads are large, keep `limit` small. Two statements.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// for record in admin.failed(&Filter::all().handler("mailer"), 0, 100).await? {
    ///     println!("{}: {}", record.id, record.last_error.unwrap_or_default());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn failed(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<FailedRecord>, StoreError> {
        self.store.failed(filter, after, limit).await
    }

    /// Delivers a failed record again, from attempt 1. If the record blocks its lane, the lane resumes after
    /// it. An unroutable or undecodable record is tried again, too, and one that waits for a retry or its due time becomes
    /// due now. Every retry also ends the pauses of sinks, and has open circuits probed. Returns false if no such record has this id.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(admin.retry(record).await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn retry(&self, record: RecordId) -> Result<bool, StoreError> {
        Ok(self.repair_some(&[record], Repairable::BY_ID, &Repair::Retry).await? == 1)
    }

    /// Deletes a failed, waiting, delayed, unroutable or undecodable record. If the record blocks its lane, the lane continues
    /// without it. A worker that has read the record starts no call later than one poll interval afterward. Returns false if
    /// no such record has this id.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(admin.discard(record).await?);
    /// assert!(!admin.discard(record).await?, "it is gone");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn discard(&self, record: RecordId) -> Result<bool, StoreError> {
        Ok(self.repair_some(&[record], Repairable::BY_ID, &Repair::Discard).await? == 1)
    }

    /// Like [`retry`](Self::retry), with another payload. The old one is not kept, and the new one is stored as
    /// it is: pass it to [`check_payload`] first. A retrying record is unchanged while its next attempt is due or in flight.
    /// The event's other handlers keep the old payload; [`replace_copies`](Self::replace_copies) corrects theirs too.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(admin.replace_payload(record, br#"{"id":43}"#.to_vec()).await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn replace_payload(&self, record: RecordId, payload: Vec<u8>) -> Result<bool, StoreError> {
        Ok(self.repair_some(&[record], Repairable::BY_ID, &Repair::Replace(payload)).await? == 1)
    }

    /// [Retries](Self::retry) the next thousand records above `after` that have failed or are in slow retries, a hundred
    /// per transaction. Call it again with [`Step::next`] until there is none.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let of_mailer = Filter::all().handler("mailer");
    /// let mut after = Some(0);
    /// while let Some(from) = after {
    ///     after = admin.retry_all(&of_mailer, from).await?.next;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn retry_all(&self, filter: &Filter, after: RecordId) -> Result<Step, StoreError> {
        let mut ids = self.store.failed_ids(filter, after, RETRY_STEP).await?;
        let up_to = ids.get(RETRY_STEP - 1).copied().unwrap_or(RecordId::MAX);
        let slow = self.store.in_stage(Sought::exhausted(up_to), filter, after, RETRY_STEP).await?;
        // Failed records alone need no read of their states.
        let states: &[_] = if slow.is_empty() { &[Repairable::Failed] } else { Repairable::OUT_OF_RETRIES };
        ids.extend(slow);
        ids.sort_unstable();
        ids.truncate(RETRY_STEP);
        let changed = self.repair_some(&ids, states, &Repair::Retry).await?;
        Ok(Step { changed, next: ids.get(RETRY_STEP - 1).copied() })
    }

    /// [Discards](Self::discard) the next hundred failed records above `after`, in steps as
    /// [`retry_all`](Self::retry_all).
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let step = admin.discard_all(&Filter::all().key("order-42"), 0).await?;
    /// assert_eq!((step.changed, step.next), (1, None));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn discard_all(&self, filter: &Filter, after: RecordId) -> Result<Step, StoreError> {
        let ids = self.store.failed_ids(filter, after, STEP).await?;
        let changed = self.repair_some(&ids, &[Repairable::Failed], &Repair::Discard).await?;
        Ok(Step { changed, next: next_of(ids.into_iter()) })
    }

    /// [Replaces the payloads](Self::replace_payload) of the next hundred failed records above `after` by the
    /// results of `corrected`. If the result is `None`, the record stays unchanged. Each record has a
    /// separate transaction: after an error, the records before it are replaced.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let corrected = |record: &FailedRecord| Some(record.payload.to_ascii_lowercase());
    /// let step = admin.replace_all(&Filter::all(), 0, corrected).await?;
    /// assert_eq!(step.changed, 1);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn replace_all(
        &self,
        filter: &Filter,
        after: RecordId,
        mut corrected: impl FnMut(&FailedRecord) -> Option<Vec<u8>>,
    ) -> Result<Step, StoreError> {
        let page = self.store.failed(filter, after, STEP).await?;
        let mut changed = 0;
        for record in &page {
            if let Some(payload) = corrected(record) {
                changed += usize::from(self.replace_payload(record.id, payload).await?);
            }
        }
        Ok(Step { changed, next: next_of(page.iter().map(|record| record.id)) })
    }

    /// Removes a handler from the published list, so that nothing more is scheduled for the handler. Its
    /// records stay, and are unroutable while no build has the handler. Returns false if the handler was not
    /// listed.
    ///
    /// Retiring the alias of a renamed handler passes its types to the new id. Do that only once no rollback can follow:
    /// a version that knows only the former id would schedule each event under both. It is refused if two handlers of an event
    /// would change places, unless workers run and none has both in one group.
    ///
    /// Producers fail to schedule a type that no handler takes, so retiring its last handler logs a warning.
    /// [`preview_retirement`](Self::preview_retirement) shows that beforehand, and
    /// [`publish_handler`](Self::publish_handler) undoes the change.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(admin.retire_handler("mailer").await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn retire_handler(&self, handler: &str) -> Result<bool, StoreError> {
        self.require_same_place(handler).await?;
        let record_types = self.published_types(handler).await?;
        let retired = self.store.retire_handler(handler).await?;
        // The handler is retired even if this read fails.
        let orphaned = self.types_without_handler(&record_types).await.unwrap_or_default();
        if !orphaned.is_empty() {
            tracing::warn!(
                target: "keylane", handler, record_types = orphaned.join(", "),
                "no handler takes these types now, so producers fail to schedule them; Admin::publish_handler undoes this"
            );
        }
        Ok(retired)
    }

    /// Deletes completed, archived and dedup rows older than their settings, and unlocked keys of the strict
    /// order, in batches. Returns the number of deleted rows. The workers purge regularly; this method purges
    /// at once.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let rows = admin.purge().await?;
    /// println!("{rows} rows were older than their settings");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn purge(&self) -> Result<u64, StoreError> {
        let RetentionConfig { completed_for, dedup_for, .. } = self.retention;
        let mut purged = 0;
        loop {
            let round = self.store.purge(completed_for, dedup_for).await?;
            purged += round;
            if round < PURGED_AT_ONCE {
                return Ok(purged);
            }
        }
    }

    fn tell_workers(&self) {
        self.wake.notify();
        if let Some(announcer) = &self.announcer {
            announcer.announce(crate::partition::PartitionSet::ALL);
        }
    }
}

/// The record after which the next step begins: `None` after a page that is not full.
fn next_of(ids: impl ExactSizeIterator<Item = RecordId>) -> Option<RecordId> {
    if ids.len() < STEP { None } else { ids.last() }
}
