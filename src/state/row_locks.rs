//! The locked rows that this session has met. Times are on the clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use crate::{
    model::record::RecordId,
    store::WriteSet,
    telemetry::{Trouble, TroubleCause},
};

/// A lock that matters is probed every second. One that is not has moved to another instance.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct RowLocks(Mutex<BTreeMap<RecordId, Sighting>>);

struct Sighting {
    first: Duration,
    last: Duration,
    is_lasting: bool,
}

impl RowLocks {
    /// Takes the result of a probe. A lock is trouble once it has been seen for `lasting`.
    pub(crate) fn probed(
        &self,
        set: &WriteSet,
        locked: &BTreeSet<RecordId>,
        lasting: Duration,
        now: Duration,
    ) {
        let mut seen = self.current(now);
        for id in set.records.iter().chain(&set.releases).filter(|id| !locked.contains(id)) {
            seen.remove(id);
        }
        for id in locked {
            let first = seen.get(id).map_or(now, |sighting| sighting.first);
            seen.insert(*id, Sighting { first, last: now, is_lasting: now >= first + lasting });
        }
    }

    pub(crate) fn is_any(&self, now: Duration) -> bool {
        !self.current(now).is_empty()
    }

    /// Names the oldest of the lasting locks.
    pub(crate) fn trouble(&self, now: Duration) -> Option<Trouble> {
        let seen = self.current(now);
        let lasting = seen.iter().filter(|(_, sighting)| sighting.is_lasting);
        let (id, oldest) = lasting.min_by_key(|(_, sighting)| sighting.first)?;
        let error = format!("record {id} or another row of its key is locked by another transaction");
        Some(Trouble::new(TroubleCause::LockedRows, None, now.saturating_sub(oldest.first), error))
    }

    fn current(&self, now: Duration) -> MutexGuard<'_, BTreeMap<RecordId, Sighting>> {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.retain(|_, sighting| now < sighting.last + FORGOTTEN_AFTER);
        seen
    }
}
