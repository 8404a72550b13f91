//! Notifications between processes about commits: a hint that saves the wait for a poll.
//!
//! A notification is sent outside of the user's transactions: inside, their commits would wait for one
//! another.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use tokio::sync::watch;

use crate::{
    partition::PartitionSet,
    state::context::InstanceContext,
    store::{ErrorClass, Notifier, StoreError},
    support::{commit_wake::CommitWake, wake::unhindered},
    telemetry::{Observers, Signal},
};

/// The shortest time between two notifications of a process. Commits within it share one notification.
const GAP: Duration = Duration::from_millis(3);
/// The pause after a notification that was not sent, and before the next try to listen.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause after an error that only a person can fix.
const LONG_PAUSE: Duration = Duration::from_secs(60);
/// The time after which an unused notifying connection is closed.
const UNUSED_FOR: Duration = Duration::from_secs(10);

/// The ownership of this process's workers. Set at each join, `None` while they are not in the cluster.
pub(crate) type Owned = Arc<watch::Sender<Option<InstanceContext>>>;

/// Notifies other processes from a separate task. After the announcer is dropped, the task still sends the
/// last notification.
pub(crate) struct Announcer {
    committed: watch::Sender<()>,
    next: Arc<Mutex<Next>>,
}

#[derive(Default)]
struct Next {
    written: PartitionSet,
    /// The notifier of running workers, which needs no connection of its own.
    of_workers: Option<Weak<dyn Notifier>>,
}

fn locked(next: &Mutex<Next>) -> MutexGuard<'_, Next> {
    next.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Announcer {
    /// Starts the task. Returns `None` outside of a runtime.
    pub(crate) fn start(notifier: Arc<dyn Notifier>, observers: Observers) -> Option<Self> {
        let runtime = tokio::runtime::Handle::try_current().ok()?;
        let (committed, mut commits) = watch::channel(());
        let announcer = Self { committed, next: Arc::default() };
        let next = Arc::clone(&announcer.next);
        runtime.spawn(unhindered(async move {
            let mut absence = Absence::default();
            loop {
                match tokio::time::timeout(UNUSED_FOR, commits.changed()).await {
                    Ok(Ok(())) => {}
                    Ok(Err(_)) => return,
                    Err(_) => {
                        notifier.close_idle(UNUSED_FOR / 2).await;
                        continue;
                    }
                }
                let written = std::mem::take(&mut locked(&next).written);
                if written.is_empty() {
                    continue;
                }
                let of_workers = locked(&next).of_workers.as_ref().and_then(Weak::upgrade);
                if of_workers.is_some() {
                    notifier.close_idle(Duration::ZERO).await;
                }
                let pause = match of_workers.unwrap_or_else(|| Arc::clone(&notifier)).notify(written).await {
                    Ok(()) => absence.over(),
                    Err(error) => absence.report(&observers, &error),
                };
                tokio::time::sleep(pause).await;
            }
        }));
        Some(announcer)
    }

    /// Announces a commit. The first of several commits is notified at once, the others together.
    pub(crate) fn announce(&self, written: PartitionSet) {
        // Waking the task in vain would make it compete with the workers for a thread.
        if !written.is_empty() {
            let mut next = locked(&self.next);
            next.written = next.written.union(written);
            self.committed.send_replace(());
        }
    }

    /// Uses this notifier for as long as the caller keeps it.
    pub(crate) fn prefer(&self, notifier: &Arc<dyn Notifier>) {
        locked(&self.next).of_workers = Some(Arc::downgrade(notifier));
    }
}

/// Notifies `wake` for each notification about an owned partition. Never ends.
pub(crate) async fn listen(
    notifier: Option<Arc<dyn Notifier>>,
    wake: &CommitWake,
    context: &InstanceContext,
    observers: &Observers,
) -> Infallible {
    let Some(notifier) = notifier else { std::future::pending().await };
    let listen_state = context.status().listen_state();
    let mut absence = Absence::default();
    loop {
        let failed = async {
            let mut listener = notifier.listen().await?;
            absence.over();
            listen_state.set(true);
            loop {
                // The notification also precedes the first notification: a commit may have been announced meanwhile.
                wake.notify();
                while !listener.recv().await?.iter().any(|partition| context.ownership().is_open(partition)) {
                }
            }
        };
        let failed: Result<(), StoreError> = failed.await;
        listen_state.set(false);
        let pause = failed.map_or_else(|error| absence.report(observers, &error), |()| PAUSE);
        tokio::time::sleep(pause).await;
    }
}

/// Whether the absence of notifications was reported.
#[derive(Default)]
struct Absence {
    told: bool,
}

impl Absence {
    /// A notification has succeeded. Returns the pause until the next notification.
    fn over(&mut self) -> Duration {
        self.told = false;
        GAP
    }

    /// Reports a failure, only once if only a person can fix it. Returns the pause until the next try.
    fn report(&mut self, observers: &Observers, error: &StoreError) -> Duration {
        if !matches!(error.class, ErrorClass::Setup | ErrorClass::WrongNode | ErrorClass::Record) {
            observers.emit(error.signal());
            return PAUSE;
        }
        if !std::mem::replace(&mut self.told, true) {
            observers.emit(Signal::NotificationsAbsent { error: error.chain() });
        }
        LONG_PAUSE
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    };

    use async_trait::async_trait;

    use super::*;
    use crate::{partition::Partition, store::Listener, support::clock::Clock, telemetry::Observer};

    /// Lists what it notifies.
    #[derive(Default)]
    struct Listing(Mutex<Vec<PartitionSet>>);

    #[async_trait]
    impl Notifier for Listing {
        async fn notify(&self, written: PartitionSet) -> Result<(), StoreError> {
            self.0.lock().unwrap().push(written);
            Ok(())
        }

        async fn listen(&self) -> Result<Box<dyn Listener>, StoreError> {
            std::future::pending().await
        }

        async fn close_idle(&self, _: Duration) {}
    }

    #[tokio::test(start_paused = true)]
    async fn commits_within_the_gap_share_a_notification() {
        let notifier = Arc::new(Listing::default());
        let announcer = Announcer::start(notifier.clone(), Observers::default()).unwrap();
        let [a, b, c] = ["a", "b", "c"].map(|key| PartitionSet::from_iter([Partition::of(key)]));
        for written in [PartitionSet::EMPTY, a, b, c] {
            announcer.announce(written);
            tokio::time::sleep(GAP / 3).await;
        }
        tokio::time::sleep(2 * GAP).await;
        assert_eq!(*notifier.0.lock().unwrap(), [a, b.union(c)]);
    }

    /// A server on which nobody can notify or listen, until a person changes that.
    #[derive(Default)]
    struct Refusing {
        tries: AtomicUsize,
    }

    impl Refusing {
        fn refused<T>(&self, call: &'static str) -> Result<T, StoreError> {
            self.tries.fetch_add(1, Relaxed);
            Err(StoreError::new(call, ErrorClass::Setup, "not here"))
        }
    }

    #[async_trait]
    impl Notifier for Refusing {
        async fn notify(&self, _: PartitionSet) -> Result<(), StoreError> {
            self.refused("notify")
        }

        async fn listen(&self) -> Result<Box<dyn Listener>, StoreError> {
            self.refused("listen")
        }

        async fn close_idle(&self, _: Duration) {}
    }

    /// The errors with which notifications are absent.
    #[derive(Default)]
    struct Told(Mutex<Vec<String>>);

    impl Observer for Told {
        fn on(&self, signal: &Signal) {
            match signal {
                Signal::NotificationsAbsent { error } => self.0.lock().unwrap().push(error.clone()),
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn who_cannot_listen_or_notify_says_so_once() {
        let (told, refusing, context) = (
            Arc::new(Told::default()),
            Arc::new(Refusing::default()),
            InstanceContext::new(Clock::pausable()),
        );
        let observers = Observers::new(vec![told.clone()]);
        let wake = CommitWake::default();
        let listening = listen(Some(refusing.clone()), &wake, &context, &observers);
        assert!(tokio::time::timeout(5 * LONG_PAUSE, listening).await.is_err(), "it tries again for ever");
        assert!(
            context.status().listen_state().is_absent() && (5..=6).contains(&refusing.tries.swap(0, Relaxed))
        );
        assert_eq!(told.0.lock().unwrap().len(), 1);
        let announcer = Announcer::start(refusing.clone(), observers).unwrap();
        for _ in 0..5 {
            announcer.announce(PartitionSet::ALL);
            tokio::time::sleep(LONG_PAUSE).await;
        }
        assert!((4..=5).contains(&refusing.tries.load(Relaxed)));
        assert_eq!(told.0.lock().unwrap().len(), 2, "once for each of the two");
    }
}
