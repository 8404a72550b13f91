//! The periodic events as another process sees them.

use std::{collections::BTreeSet, time::SystemTime};

use super::{
    Admin,
    fleet::{Member, members},
};
use crate::store::StoreError;

/// A [periodic event](crate::OutboxBuilder::periodic).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduleStatus {
    /// Its name.
    pub name: String,
    /// Whether it ticks.
    pub state: ScheduleState,
    /// The last tick that was scheduled, by the database's clock.
    pub last_tick: Option<SystemTime>,
    /// The next tick, or the first that was missed. Both times are `None` if this database user may not read them.
    pub next_tick: Option<SystemTime>,
}

/// Whether a periodic event ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScheduleState {
    /// A live worker declares it.
    Active,
    /// A live worker declares it, but its tick is more than 30 s late. That worker's log has the cause.
    Overdue,
    /// No live worker declares it. If one does again, one tick covers the gap.
    Inactive,
    /// A live worker declares it, but the database's clock has gone back behind its last tick. No time ticks twice, so it waits
    /// for the clock.
    Ahead,
}

impl ScheduleState {
    /// Its name in lowercase.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Overdue => "overdue",
            Self::Inactive => "inactive",
            Self::Ahead => "ahead",
        }
    }
}

impl Admin {
    /// The periodic events by name. An inactive one is listed until 30 days after its first missed tick.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// for schedule in admin.schedules().await? {
    ///     println!("{}: {}", schedule.name, schedule.state.as_str());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn schedules(&self) -> Result<Vec<ScheduleStatus>, StoreError> {
        self.schedules_beside(declared(&members(&*self.store, self.stale_after).await?)).await
    }

    /// Reads nothing unless one of the workers has a periodic event.
    pub(super) async fn overdue_schedules(&self, members: &[Member]) -> Result<u64, StoreError> {
        let declared = declared(members);
        if declared.is_empty() {
            return Ok(0);
        }
        let all = self.schedules_beside(declared).await?;
        let is_stopped = |state| matches!(state, ScheduleState::Overdue | ScheduleState::Ahead);
        Ok(all.iter().filter(|schedule| is_stopped(schedule.state)).count() as u64)
    }

    async fn schedules_beside(&self, declared: BTreeSet<&String>) -> Result<Vec<ScheduleStatus>, StoreError> {
        let read = self.store.readable_schedules().await?;
        let (now, stored) =
            read.map_or((SystemTime::UNIX_EPOCH, Default::default()), |read| (read.now, read.progress));
        let recent = stored.iter().filter(|(_, progress)| !progress.is_abandoned(now)).map(|(name, _)| name);
        let status = |name: &String| {
            let progress = stored.get(name);
            let state = match declared.contains(name) {
                true if progress.is_some_and(|progress| progress.is_overdue(now)) => ScheduleState::Overdue,
                true if progress.is_some_and(|progress| progress.is_ahead(now)) => ScheduleState::Ahead,
                true => ScheduleState::Active,
                false => ScheduleState::Inactive,
            };
            let (last_tick, next_tick) = (progress.and_then(|of| of.last), progress.map(|of| of.next));
            ScheduleStatus { name: name.clone(), state, last_tick, next_tick }
        };
        Ok(BTreeSet::from_iter(recent.chain(declared.iter().copied())).into_iter().map(status).collect())
    }
}

fn declared(members: &[Member]) -> BTreeSet<&String> {
    members.iter().filter(|member| member.live).flat_map(|member| &member.report.schedules).collect()
}
