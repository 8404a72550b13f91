//! Commits that have vanished, and commits that must go back.
//!
//! The client notices a recreated topic only if its position is beyond the new end; otherwise it skips the first
//! messages. But the brokers delete a group's offsets with their topic, so a vanished commit gives it away.

use std::{
    collections::{HashMap, HashSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rdkafka::{
    Offset,
    consumer::{CommitMode, Consumer},
};

use super::list_of;
use crate::source::{Client, Event, Place};

const TIMEOUT: Duration = Duration::from_secs(2);

/// What one client knows about the commits of its partitions.
#[derive(Default)]
pub(crate) struct Ledger(Mutex<State>);

#[derive(Default)]
struct State {
    /// The partitions that were seen to have a commit.
    committed: HashSet<Place>,
    /// Offsets to commit explicitly: the client commits a stored offset only if it is above its last commit.
    forced: HashMap<Place, i64>,
}

impl Ledger {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has this offset committed, even if it is lower than the last one.
    pub(crate) fn force(&self, place: Place, offset: i64) {
        self.state().forced.insert(place, offset);
    }

    /// The partitions are revoked, or newly assigned.
    pub(crate) fn forget(&self, places: &[(String, i32)]) {
        let mut state = self.state();
        for (topic, partition) in places {
            let place = (topic.as_str().into(), *partition);
            state.committed.remove(&place);
            state.forced.remove(&place);
        }
    }

    /// Reads the group's offsets, and restarts the partitions whose commit has vanished. Returns whether a partition
    /// has no commit.
    pub(super) fn review(&self, client: &Client) -> bool {
        let Some(assigned) = client.assignment().ok().filter(|list| list.count() > 0) else { return false };
        let Ok(offsets) = client.committed_offsets(assigned, TIMEOUT) else { return false };
        let (mut state, mut vanished, mut incomplete) = (self.state(), Vec::new(), false);
        for element in offsets.elements().iter().filter(|element| element.error().is_ok()) {
            let place: Place = (element.topic().into(), element.partition());
            if element.offset() != Offset::Invalid {
                state.committed.insert(place);
                continue;
            }
            incomplete = true;
            // With a forced offset, the partition has been restarted already.
            if state.committed.remove(&place) && !state.forced.contains_key(&place) {
                vanished.push(place);
            }
        }
        drop(state);
        for (topic, partition) in vanished {
            // The commit that follows must not write an offset of the old topic.
            let _ = client.store_offset(&topic, partition, -1);
            client.context().send(Event::Recreated((topic.clone(), partition)));
            if let Err(error) = client.seek(&topic, partition, Offset::Offset(0), TIMEOUT) {
                tracing::warn!(target: "keylane_consumer", %error, %topic, partition, "could not rewind a partition");
            }
        }
        incomplete
    }

    /// Commits the forced offsets. They are kept until that succeeds.
    pub(super) fn commit_forced(&self, client: &Client) {
        let forced = self.state().forced.clone();
        if !forced.is_empty() && client.commit(&list_of(forced.clone()), CommitMode::Sync).is_ok() {
            self.state().forced.retain(|place, offset| forced.get(place) != Some(offset));
        }
    }
}
