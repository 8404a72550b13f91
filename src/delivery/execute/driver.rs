//! The runs that one task drives. If a call blocks its thread, a new driver takes over the others.

use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex, TryLockError},
    task::{Context, Poll, Waker},
};

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::runs::{Runs, Taken, locked};

/// A pending run. Dropping it reports its run.
pub(super) type PendingRun = BoxFuture<'static, Option<Taken>>;

/// A task and what it drives.
pub(super) struct TaskDriver {
    /// The runs, of which it takes those that no other driver has taken.
    pub(super) runs: Arc<Runs>,
    /// Since when the task has a thread. Written by `busy` and `idle`.
    busy_since: Mutex<Option<Instant>>,
    /// The pending runs. Pushed by `share`, emptied by `give_up`.
    waiting: Mutex<Vec<Arc<Waits>>>,
}

impl TaskDriver {
    pub(super) fn new(runs: Arc<Runs>) -> Self {
        Self { runs, busy_since: Mutex::default(), waiting: Mutex::default() }
    }

    pub(super) fn busy_since(&self) -> Option<Instant> {
        *locked(&self.busy_since)
    }

    pub(super) fn busy(&self, now: Instant) {
        *locked(&self.busy_since) = Some(now);
    }

    pub(super) fn idle(&self) {
        *locked(&self.busy_since) = None;
    }

    /// A run waits. It is driven by this driver, until another one takes over.
    pub(super) fn share(&self, active: PendingRun) -> Share {
        let waits = Arc::new(Waits(Mutex::new((Some(active), None))));
        locked(&self.waiting).push(Arc::clone(&waits));
        Share(waits)
    }

    /// The runs of a driver that was relieved by this one.
    pub(super) fn shares(&self) -> Vec<Share> {
        locked(&self.waiting).iter().map(|waits| Share(Arc::clone(waits))).collect()
    }

    /// Whether another driver would have something to do.
    pub(super) fn has_more(&self) -> bool {
        self.runs.has_next() || !locked(&self.waiting).is_empty()
    }

    /// A driver in the place of this one, which a call holds up.
    pub(super) fn relieved(&self) -> Self {
        let waiting = self.give_up().map(|active| Arc::new(Waits(Mutex::new((Some(active), None)))));
        Self { waiting: Mutex::new(waiting.collect()), ..Self::new(Arc::clone(&self.runs)) }
    }

    /// No further run begins. Returns the pending runs: dropping them reports all but the call that holds up this
    /// driver.
    pub(super) fn cancel(&self) -> Vec<PendingRun> {
        self.runs.close();
        self.give_up().collect()
    }

    /// The pending runs, without the one under way.
    fn give_up(&self) -> impl Iterator<Item = PendingRun> {
        std::mem::take(&mut *locked(&self.waiting)).into_iter().filter_map(|waits| waits.take())
    }
}

/// A pending run, with the waker of the driver that drives it.
struct Waits(Mutex<(Option<PendingRun>, Option<Waker>)>);

impl Waits {
    /// Takes the run, unless it is under way or has ended. Its driver finds that it is gone.
    fn take(&self) -> Option<PendingRun> {
        let (active, waker) = match self.0.try_lock() {
            Ok(mut waits) => std::mem::take(&mut *waits),
            Err(TryLockError::Poisoned(waits)) => std::mem::take(&mut *waits.into_inner()),
            Err(TryLockError::WouldBlock) => return None,
        };
        waker.into_iter().for_each(Waker::wake);
        active
    }
}

/// A driver's share in a pending run. `None` if another driver has the run.
pub(super) struct Share(Arc<Waits>);

impl Future for Share {
    type Output = Option<Taken>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Taken>> {
        let mut waits = locked(&self.0.0);
        let (active, waker) = &mut *waits;
        let polled = active.as_mut().map_or(Poll::Ready(None), |active| active.as_mut().poll(context));
        match polled {
            Poll::Ready(_) => *active = None,
            Poll::Pending if waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) => {}
            Poll::Pending => *waker = Some(context.waker().clone()),
        }
        polled
    }
}
