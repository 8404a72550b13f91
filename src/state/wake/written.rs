//! The partitions that a wake-up is about.
//!
//! `Outbox::wake` is not told which transaction has committed. It covers what its task has scheduled since that task's last
//! wake-up, and whatever no wake-up has covered yet. If its task has scheduled nothing, the records came by another way, and
//! it covers all partitions.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, ThreadId},
};

use tokio::task;

use crate::partition::PartitionSet;

/// Tasks that never wake would add up, so all are forgotten at this number.
const MOST_TASKS: usize = 4_096;

#[derive(PartialEq, Eq, Hash)]
enum Producer {
    Task(task::Id),
    Thread(ThreadId),
}

fn producer() -> Producer {
    task::try_id().map_or_else(|| Producer::Thread(thread::current().id()), Producer::Task)
}

/// Whether a producer has called `wake` since it scheduled. That of another task may have come before its commit.
#[derive(Clone, Default)]
pub(crate) struct Woken(Arc<AtomicBool>);

impl Woken {
    pub(super) fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }
}

#[derive(Default)]
pub(crate) struct Written(Mutex<Noted>);

#[derive(Default)]
struct Noted {
    by_producer: HashMap<Producer, (PartitionSet, Woken)>,
    uncovered: PartitionSet,
}

impl Written {
    pub(crate) fn note(&self, partitions: PartitionSet) -> Woken {
        let mut noted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if noted.by_producer.len() >= MOST_TASKS {
            noted.by_producer.clear();
        }
        noted.uncovered = noted.uncovered.union(partitions);
        let (own, woken) = noted.by_producer.entry(producer()).or_default();
        *own = own.union(partitions);
        woken.clone()
    }

    pub(crate) fn take(&self) -> PartitionSet {
        let mut noted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let own = noted.by_producer.remove(&producer()).map_or(PartitionSet::ALL, |(own, woken)| {
            woken.0.store(true, Relaxed);
            own
        });
        own.union(std::mem::take(&mut noted.uncovered))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Partition;

    #[test]
    fn a_wake_up_before_the_commit_of_another_task_does_not_replace_its_own() {
        let written = Written::default();
        let [slow, fast] = ["a", "b"].map(|key| PartitionSet::from_iter([Partition::of(key)]));
        written.note(slow);
        thread::scope(|scope| {
            scope.spawn(|| {
                written.note(fast);
                assert_eq!(written.take(), slow.union(fast));
            });
        });
        assert_eq!([written.take(), written.take()], [slow, PartitionSet::ALL]);
    }
}
