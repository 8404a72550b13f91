//! The one path that every repair takes.

use std::collections::BTreeMap;

use super::{Admin, RETRY_STEP, STEP};
use crate::{
    model::record::{RecordId, Status},
    store::{RecordState, Repair, StoreError},
    telemetry::backlog::Stage,
};

/// A state in which a record can be [repaired](Admin::repair).
// Repairs follow this order, because repairing the first record of a lane releases the held ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Repairable {
    /// It waits behind another record of its key, so it cannot be retried.
    Held,
    /// No worker has its handler, or the handler cannot decode it.
    Unroutable,
    /// It has failed permanently.
    Failed,
    /// It waits for another attempt. Its payload can be replaced until that attempt is due.
    Retrying,
    /// It was scheduled with a delay, and has had no attempt. Its payload cannot be replaced. Once it is due it is shown
    /// as pending, but can still be repaired by its id.
    Scheduled,
    /// Its handler has deferred it, or it waits for the rate of its account or for a locked row. It is shown as pending.
    /// Its payload can be replaced until it is due.
    Deferred,
    /// It is in the dead letter table. Its payload cannot be replaced.
    DeadLetter,
}

impl Repairable {
    /// The states that [`Admin::retry`] and [`Admin::discard`] reach.
    pub const BY_ID: &[Self] =
        &[Self::Unroutable, Self::Failed, Self::Retrying, Self::Scheduled, Self::Deferred];
    /// The states that [`Admin::retry_all`] reaches. Of the retrying records, it takes only [some](Admin::slow_retries).
    pub const OUT_OF_RETRIES: &[Self] = &[Self::Failed, Self::Retrying];
    /// The states that [`Admin::held`] lists.
    pub const HELD: &[Self] = &[Self::Held, Self::Unroutable];

    /// Its name in lowercase.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Held => "held",
            Self::Unroutable => "unroutable",
            Self::Failed => "failed",
            Self::Retrying => "retrying",
            Self::Scheduled => "scheduled",
            Self::Deferred => "deferred",
            Self::DeadLetter => "dead letter",
        }
    }

    pub(super) fn of(state: &RecordState) -> Option<Self> {
        Some(match state.stage? {
            Stage::Failed => Self::Failed,
            Stage::Held if state.is_set_aside() => Self::Unroutable,
            Stage::Held => Self::Held,
            Stage::Retrying => Self::Retrying,
            _ if state.is_deferred() => Self::Deferred,
            _ if state.status == Status::Pending || state.claimed => return None,
            _ => Self::Scheduled,
        })
    }
}

impl Admin {
    /// Repairs those of the records that are in one of these states, at most a hundred per transaction. Returns how many it
    /// has changed, by their former state. The other repair methods are shorthands for it.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// use keylane::admin::{Repair, Repairable};
    ///
    /// let changed = admin.repair(&[record], &[Repairable::Failed], &Repair::Discard).await?;
    /// assert_eq!(changed[&Repairable::Failed], 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The database's. Earlier transactions stay committed.
    pub async fn repair(
        &self,
        ids: &[RecordId],
        states: &[Repairable],
        repair: &Repair,
    ) -> Result<BTreeMap<Repairable, usize>, StoreError> {
        let (found, mut changed) = (self.by_state(ids, states).await?, BTreeMap::new());
        if !ids.is_empty() {
            self.announce(repair).await?;
        }
        for (state, ids) in &found {
            // Each wake-up makes the workers search the table, which would compete with the next transaction.
            for page in ids.chunks(RETRY_STEP) {
                let repaired = async {
                    for ids in page.chunks(STEP) {
                        *changed.entry(*state).or_default() += self.change(ids, *state, repair).await?;
                    }
                    Ok::<_, StoreError>(())
                };
                repaired.await.inspect_err(|_| self.tell_workers())?;
                self.tell_workers();
            }
        }
        changed.retain(|_, count| *count > 0);
        if !changed.is_empty() {
            // A circuit may have looked for its probe before the records were due.
            self.announce(repair).await?;
        }
        Ok(changed)
    }

    /// Returns the number of records changed.
    pub(super) async fn repair_some(
        &self,
        ids: &[RecordId],
        states: &[Repairable],
        repair: &Repair,
    ) -> Result<usize, StoreError> {
        Ok(self.repair(ids, states, repair).await?.values().sum())
    }

    /// States are read first, so that a record which fails again at once is not repaired twice.
    async fn by_state(
        &self,
        ids: &[RecordId],
        states: &[Repairable],
    ) -> Result<BTreeMap<Repairable, Vec<RecordId>>, StoreError> {
        let (mut ids, mut found) = (ids.to_vec(), BTreeMap::<_, Vec<_>>::new());
        ids.sort_unstable();
        ids.dedup();
        // The store itself tells these from the others.
        if let [only @ (Repairable::Failed | Repairable::DeadLetter)] = states {
            return Ok([(*only, ids)].into());
        }
        for ids in ids.chunks(STEP * 10) {
            for record in self.store.record_states(ids).await? {
                Repairable::of(&record)
                    .into_iter()
                    .for_each(|state| found.entry(state).or_default().push(record.summary.id));
            }
        }
        found.insert(Repairable::DeadLetter, ids);
        found.retain(|state, _| states.contains(state));
        Ok(found)
    }

    /// The store checks the status again under its locks.
    async fn change(
        &self,
        ids: &[RecordId],
        state: Repairable,
        repair: &Repair,
    ) -> Result<usize, StoreError> {
        match (state, repair) {
            (Repairable::Failed, _) => self.store.repair_all(ids, repair).await,
            (Repairable::Held, Repair::Retry) => Ok(0),
            (Repairable::Held | Repairable::Unroutable, _) => self.store.repair_held(ids, repair).await,
            (Repairable::Scheduled | Repairable::DeadLetter, Repair::Replace(_)) => Ok(0),
            (Repairable::Retrying | Repairable::Scheduled | Repairable::Deferred, _) => {
                self.store.repair_waiting(ids, repair).await
            }
            (Repairable::DeadLetter, _) => self.store.take_dead_letters(ids, *repair == Repair::Retry).await,
        }
    }

    /// A retry says that the target works again. Workers must know that before they meet its records.
    pub(super) async fn announce(&self, repair: &Repair) -> Result<(), StoreError> {
        if *repair == Repair::Discard {
            Ok(())
        } else {
            self.store.request(&|requests| requests.retries = requests.retries.wrapping_add(1)).await
        }
    }
}
