//! Wakes the owners of what a producer has scheduled, unless it calls `wake` itself.
//!
//! Keylane does not see the commit of a transaction that the user has begun. So it wakes the partitions about 4 ms after
//! `schedule`, then after 8 ms, 16 ms and so on, for one poll interval. A transaction thus waits at most as long again as it
//! stayed open. The wake-ups of one tick are sent as one, however many producers there are.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until},
};

use super::{owner::OwnerWake, written::Woken};
use crate::{partition::PartitionSet, support::wake::unhindered};

const TICK: Duration = Duration::from_millis(4);

tokio::task_local! {
    /// The outbox that has begun the current transaction, and so wakes after its commit.
    static COMMITTER: Arc<AutomaticWake>;
}

pub(crate) struct AutomaticWake {
    owners: Arc<OwnerWake>,
    /// That of the outbox. Diesel schedules on threads without one.
    runtime: Option<Handle>,
    poll_interval: Duration,
    /// The time of tick zero.
    origin: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By the tick of their next wake-up.
    due: BTreeMap<u64, Vec<Unwoken>>,
    is_ticking: bool,
}

struct Unwoken {
    partitions: PartitionSet,
    /// The tick that was nearest to its `schedule`.
    since: u64,
    woken: Woken,
}

impl AutomaticWake {
    pub(crate) fn new(owners: Arc<OwnerWake>, poll_interval: Duration) -> Arc<Self> {
        let runtime = Handle::try_current().ok();
        Arc::new(Self { owners, runtime, poll_interval, origin: Instant::now(), state: Mutex::default() })
    }

    /// Runs work whose commit the caller follows with a wake-up.
    pub(crate) fn left_out_of<F: Future>(
        self: &Arc<Self>,
        work: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        COMMITTER.scope(Arc::clone(self), work)
    }

    /// Wakes these partitions until their producer has done so.
    pub(crate) fn begin(self: &Arc<Self>, partitions: PartitionSet, woken: Woken) {
        let is_left_out = COMMITTER.try_with(|committer| Arc::ptr_eq(committer, self)).unwrap_or(false);
        if is_left_out {
            return;
        }
        let Some(runtime) = Handle::try_current().ok().or_else(|| self.runtime.clone()) else { return };
        // A blocking thread must read the runtime's clock too.
        let _entered = runtime.enter();
        let since = ticks(self.origin.elapsed() + TICK / 2);
        let mut state = self.state();
        // The task has ended with its runtime, or is starved. Polls have covered these since.
        if state.due.first_key_value().is_some_and(|(due, _)| due + ticks(self.poll_interval) < since) {
            *state = State::default();
        }
        state.due.entry(since + 1).or_default().push(Unwoken { partitions, since, woken });
        if !std::mem::replace(&mut state.is_ticking, true) {
            runtime.spawn(unhindered(Arc::clone(self).tick(since + 1)));
        }
    }

    /// Ends once no wake-up is left. It takes every tick until then, because a new `schedule` is due at the next.
    async fn tick(self: Arc<Self>, mut next: u64) {
        loop {
            sleep_until(self.origin + Duration::from_micros(next * TICK.as_micros() as u64)).await;
            let now = ticks(self.origin.elapsed()).max(next);
            let mut state = self.state();
            let partitions = state.take_due(now, ticks(self.poll_interval));
            state.is_ticking = !state.due.is_empty();
            let goes_on = state.is_ticking;
            drop(state);
            if !partitions.is_empty() {
                self.owners.wake(partitions);
            }
            if !goes_on {
                return;
            }
            next = now + 1;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// The partitions to wake at this tick. Each is due again at twice its age, unless that has reached `oldest`.
    fn take_due(&mut self, now: u64, oldest: u64) -> PartitionSet {
        let mut partitions = PartitionSet::default();
        while let Some(due) = self.due.first_entry().filter(|due| *due.key() <= now) {
            for unwoken in due.remove().into_iter().filter(|it| !it.woken.is_set()) {
                partitions = partitions.union(unwoken.partitions);
                let age = now - unwoken.since;
                if age < oldest {
                    self.due.entry(now + age).or_default().push(unwoken);
                }
            }
        }
        partitions
    }
}

fn ticks(time: Duration) -> u64 {
    (time.as_micros() / TICK.as_micros()) as u64
}
