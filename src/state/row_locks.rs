//! The locks that this session has met. Times are on the clock.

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

/// A lock that matters is met every second or two. One that is not has moved to another instance.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct RowLocks(Mutex<BTreeMap<Locked, Sighting>>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Locked {
    /// The rows that a [`WriteSet`] names by this id.
    Record(RecordId),
    /// What keeps lanes from stopping or resuming although no row is locked: a lock on their table, or on a gap in it.
    Lanes,
}

struct Sighting {
    first: Duration,
    last: Duration,
    is_lasting: bool,
    /// Whether the locked row may be a record that is held behind this one.
    may_be_held: bool,
    /// Whether a transactional completion has timed out during this lock on the lanes.
    blocks_completions: bool,
}

impl Sighting {
    fn new(now: Duration) -> Self {
        Self { first: now, last: now, is_lasting: false, may_be_held: false, blocks_completions: false }
    }

    fn renew(&mut self, lasting: Duration, now: Duration) {
        self.last = now;
        self.is_lasting = now >= self.first + lasting;
    }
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
        let releases = BTreeSet::from_iter(&set.releases);
        for id in set.records.iter().chain(&set.releases).filter(|id| !locked.contains(id)) {
            // Only the probe of a release looks at the held records.
            let may_have_missed = !releases.contains(id)
                && seen.get(&Locked::Record(*id)).is_some_and(|sighting| sighting.may_be_held);
            if !may_have_missed {
                seen.remove(&Locked::Record(*id));
            }
        }
        for id in locked {
            let sighting = seen.entry(Locked::Record(*id)).or_insert(Sighting::new(now));
            sighting.renew(lasting, now);
            sighting.may_be_held |= releases.contains(id);
        }
    }

    /// A settle has timed out, although no row is locked.
    pub(crate) fn lanes_timed_out(&self, lasting: Duration, now: Duration) {
        self.current(now).entry(Locked::Lanes).or_insert(Sighting::new(now)).renew(lasting, now);
    }

    /// A transactional completion has timed out, although no row is locked. Without a known lock, it may only have been slow.
    pub(crate) fn completion_timed_out(&self, now: Duration) {
        if let Some(sighting) = self.current(now).get_mut(&Locked::Lanes) {
            sighting.blocks_completions = true;
        }
    }

    /// The writes that wait for locks have been tried again from `began` on. Unless one has timed out, the lock on the
    /// lanes has ended, and the next is another.
    pub(crate) fn retried(&self, began: Duration, now: Duration) {
        let mut seen = self.current(now);
        if seen.get(&Locked::Lanes).is_some_and(|sighting| sighting.last <= began) {
            seen.remove(&Locked::Lanes);
        }
    }

    /// Whether a probe has found a lock.
    pub(crate) fn is_any(&self, now: Duration) -> bool {
        self.current(now).keys().any(|locked| *locked != Locked::Lanes)
    }

    /// Whether a transactional completion that resumes its lane would time out. A lock on a gap blocks only new stops.
    pub(crate) fn lanes_block_completions(&self, now: Duration) -> bool {
        self.current(now).get(&Locked::Lanes).is_some_and(|sighting| sighting.blocks_completions)
    }

    /// Names the oldest of the lasting locks.
    pub(crate) fn trouble(&self, now: Duration) -> Option<Trouble> {
        let seen = self.current(now);
        let lasting = seen.iter().filter(|(_, sighting)| sighting.is_lasting);
        let (locked, oldest) = lasting.min_by_key(|(_, sighting)| sighting.first)?;
        let error = match locked {
            Locked::Record(id) => {
                format!("record {id} or another row of its key is locked by another transaction")
            }
            Locked::Lanes => "the table of lanes seems to be locked by another transaction".to_owned(),
        };
        Some(Trouble::new(TroubleCause::LockedRows, None, now.saturating_sub(oldest.first), error))
    }

    fn current(&self, now: Duration) -> MutexGuard<'_, BTreeMap<Locked, Sighting>> {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.retain(|_, sighting| now < sighting.last + FORGOTTEN_AFTER);
        seen
    }
}
