//! Wakes the workers that own the partitions of a commit, and does so for the commits of transactional handlers.

use std::{
    cell::RefCell,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use super::notifications::{Announcer, Owned};
use crate::{partition::PartitionSet, store::Mode, support::commit_wake::CommitWake};

/// With this many records in memory, a worker has a backlog. A fetch per commit would slow it down, so the follow-ups
/// within the delay share one wake-up.
const BACKLOG: usize = 100;
/// It also applies to every follow-up in a database with one writer, where a chain of them would lock out all others.
const BACKLOG_DELAY: Duration = Duration::from_millis(50);

tokio::task_local! {
    /// Set during the transaction of a handler. Runs share tasks, so the task does not identify it.
    static FOLLOW_UPS: RefCell<FollowUps>;
}

/// The ways to the workers of one outbox, in this process and in others.
pub(crate) struct OwnerWake {
    pub(crate) mode: Mode,
    pub(crate) has_one_writer: bool,
    pub(crate) owned: Owned,
    /// Tells other processes of commits, if notifications are enabled.
    pub(crate) announcer: Option<Arc<Announcer>>,
    pub(crate) wake: CommitWake,
    /// The partitions of the follow-ups whose wake-up is delayed.
    pub(crate) delayed: Mutex<PartitionSet>,
}

impl OwnerWake {
    pub(crate) fn wake(&self, written: PartitionSet) {
        // In claimed mode, any process may deliver any record.
        let own = self
            .owned
            .borrow()
            .as_ref()
            .filter(|_| self.mode == Mode::Partitioned)
            .map(|own| own.ownership().owned());
        let of_others = written.without(own.unwrap_or_default());
        // What is woken last runs first on this thread.
        if let Some(announcer) = &self.announcer {
            announcer.announce(of_others);
        }
        if own.is_none() || of_others != written {
            self.wake.notify();
        }
    }

    fn wake_for_follow_ups(self: Arc<Self>, written: PartitionSet) {
        let has_backlog =
            self.owned.borrow().as_ref().is_some_and(|own| own.ownership().permits_out() >= BACKLOG);
        let mut delayed = self.delayed();
        let has_timer = !delayed.is_empty();
        *delayed = delayed.union(written);
        drop(delayed);
        if !has_backlog && !self.has_one_writer {
            self.wake_delayed();
        } else if !has_timer {
            tokio::spawn(async move {
                tokio::time::sleep(BACKLOG_DELAY).await;
                self.wake_delayed();
            });
        }
    }

    fn wake_delayed(&self) {
        let written = std::mem::take(&mut *self.delayed());
        if !written.is_empty() {
            self.wake(written);
        }
    }

    fn delayed(&self) -> MutexGuard<'_, PartitionSet> {
        self.delayed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// If a transactional handler is scheduling, its commit wakes the owners of these partitions. Returns whether one is.
    pub(crate) fn note_follow_up(self: &Arc<Self>, written: PartitionSet) -> bool {
        let noted = FOLLOW_UPS.try_with(|noted| {
            let outboxes = &mut noted.borrow_mut().0;
            match outboxes.iter_mut().find(|(outbox, _)| Arc::ptr_eq(outbox, self)) {
                Some((_, partitions)) => *partitions = partitions.union(written),
                None => outboxes.push((Arc::clone(self), written)),
            }
        });
        noted.is_ok()
    }
}

/// The partitions for which a handler has scheduled, by outbox. That need not be the one that has called the handler.
#[derive(Default)]
pub(crate) struct FollowUps(Vec<(Arc<OwnerWake>, PartitionSet)>);

impl FollowUps {
    /// Runs a handler's transaction, and returns what it has scheduled.
    pub(crate) async fn of<T>(transaction: impl Future<Output = T>) -> (T, Self) {
        let noting = async {
            let ended = transaction.await;
            (ended, FOLLOW_UPS.try_with(RefCell::take).unwrap_or_default())
        };
        FOLLOW_UPS.scope(RefCell::default(), noting).await
    }

    pub(crate) fn wake(self) {
        for (outbox, partitions) in self.0 {
            outbox.wake_for_follow_ups(partitions);
        }
    }
}
