//! Early takeover: holds this instance's session lock and watches those of its peers.
//!
//! While a lock is declared, the lease is [limited](crate::rules::cluster::takeover) by the last check of it. After any
//! failure the instance withdraws the lock, which returns it to the heartbeat lease, and later takes a new one.
//!
//! The task also listens for notifications, so that both need only one connection.

use std::{future::pending, sync::Arc, time::Duration};

use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use xxhash_rust::xxh3::xxh3_64;

use super::ClusterConfig;
use crate::{
    model::instance::InstanceId,
    rules::{
        cluster::{
            liveness::Suspect,
            takeover::{self, LockObservations, SLOW_CHECK, WINDOW},
        },
        fetch::horizon::Server,
    },
    state::{context::InstanceContext, wake::notifications::listen},
    store::{Notifier, SessionLock, Store},
    support::commit_wake::CommitWake,
    telemetry::{Observers, Signal},
};

/// The pause before a new lock is taken.
const RELOCK_PAUSE: Duration = Duration::from_secs(1);

/// What early takeover and the rebalancer tell each other.
#[derive(Clone, Default)]
pub(crate) struct Peers {
    /// The number of live instances in the rebalancer's last view.
    pub(super) members: watch::Sender<usize>,
    /// The peers for the rebalancer to evict. Also sent, possibly empty, when the membership has changed.
    pub(super) crashed: watch::Sender<Vec<Suspect>>,
}

/// The instance that takes the locks.
#[derive(Clone)]
pub(crate) struct Holder {
    pub(crate) me: InstanceId,
    pub(crate) server: Server,
    /// Whether no handler has opted out of being suspended.
    pub(crate) is_suspendable: bool,
    /// What notifications wake, if they are enabled.
    pub(crate) wake: Option<CommitWake>,
}

/// The task, which runs on the heartbeat's thread.
pub(super) struct EarlyTakeover {
    pub(super) store: Arc<dyn Store>,
    pub(super) holder: Holder,
    pub(super) config: ClusterConfig,
    pub(super) context: InstanceContext,
    pub(super) observers: Observers,
    pub(super) peers: Peers,
}

/// A declaration found that this instance is no longer live.
pub(super) struct Evicted;

impl EarlyTakeover {
    /// Holds one lock after another, in `session`, so that the caller can close it after cancelling this.
    pub(super) async fn run(&self, session: &mut Option<Box<dyn SessionLock>>) -> Evicted {
        let mut key = takeover::first_key(xxh3_64(self.holder.me.as_uuid().as_bytes()), self.holder.server);
        // Later sessions follow a fault, after which peers are more likely to be reconnecting than dead.
        let mut seen = LockObservations::of_newcomer(key);
        let (mut reported, mut pause) = (false, Duration::ZERO);
        loop {
            let without_lock = async {
                if !pause.is_zero() {
                    sleep(pause).await;
                }
                self.until_applies(true).await;
            };
            self.listening(self.store.notifier(), without_lock).await;
            key += 2;
            pause = match self.store.lock_session(key).await {
                Ok(lock) => {
                    reported = false;
                    let notifier = lock.notifier();
                    let holding = self.hold(&mut **session.insert(lock), key, std::mem::take(&mut seen));
                    let Ok(pause) = self.listening(notifier, holding).await else { return Evicted };
                    self.close(session).await;
                    pause
                }
                Err(error) => {
                    if !std::mem::replace(&mut reported, true) {
                        self.observers.emit(Signal::SessionLockUnavailable { error: error.chain() });
                    }
                    if error.class.may_pass() {
                        self.config.heartbeat_interval
                    } else {
                        self.config.handover_timeout
                    }
                }
            };
        }
    }

    async fn listening<T>(&self, notifier: Option<Arc<dyn Notifier>>, work: impl Future<Output = T>) -> T {
        let Some(wake) = &self.holder.wake else { return work.await };
        tokio::select! {
            biased;
            done = work => done,
            never = listen(notifier, wake, &self.context, &self.observers) => match never {},
        }
    }

    pub(super) async fn close(&self, session: &mut Option<Box<dyn SessionLock>>) {
        if let Some(lock) = session.take() {
            let _ = timeout(RELOCK_PAUSE, lock.close()).await;
        }
    }

    async fn until_applies(&self, wanted: bool) {
        let ClusterConfig { early_takeover, stale_instance_timeout, .. } = self.config;
        // A sole instance expects its own successor, unless a lock would make stalls of the database repeat its calls.
        let least = if self.holder.is_suspendable { 2 } else { 0 };
        let applies =
            |members: usize| early_takeover && takeover::applies(members.max(least), stale_instance_timeout);
        drop(self.peers.members.subscribe().wait_for(|members| applies(*members) == wanted).await);
    }

    /// Declares the lock, checks it, and withdraws it in the end. Returns the pause before the next one.
    async fn hold(
        &self,
        lock: &mut dyn SessionLock,
        key: i64,
        seen: LockObservations,
    ) -> Result<Duration, Evicted> {
        // No peer knows the key yet, so no window can have started before now.
        let since = self.now();
        self.context.ownership().limit(Some(takeover::trusted_until(since)));
        let slow = Notify::new();
        let while_useful = async {
            self.declare(key).await?;
            self.observers.emit(Signal::SessionLockHeld);
            // The check goes on meanwhile, so whichever connection responds first saves the running calls.
            tokio::select! {
                biased;
                () = self.until_applies(false) => {}
                () = slow.notified() => {
                    self.observers.emit(Signal::SessionLockUnavailable { error: no_response(SLOW_CHECK) });
                }
            }
            self.declare(key + 1).await
        };
        let failed = tokio::select! {
            withdrawn = while_useful => withdrawn.map(|()| None)?,
            failed = self.keep_checking(lock, seen, since, &slow) => Some(failed),
        };
        self.peers.crashed.send_if_modified(|crashed| !std::mem::take(crashed).is_empty());
        let mut cancelled = false;
        if let Some((error, cancel_at)) = failed {
            self.observers.emit(Signal::SessionLockUnavailable { error });
            // No peer is waiting for the row locks of a sole instance, so its transactions can stay open.
            let keeps_transactions = *self.peers.members.borrow() <= 1 && !lock.has_one_writer();
            let cancelling = async {
                sleep(cancel_at.saturating_sub(self.now())).await;
                cancelled = self.context.ownership().revoke(keeps_transactions);
                pending().await
            };
            tokio::select! {
                withdrawn = self.declare(key + 1) => withdrawn?,
                () = cancelling => {}
            }
        }
        self.context.ownership().limit(None);
        // The longest call fits into the handover timeout, so frequent stalls cannot starve one that they cancel.
        Ok(if cancelled { self.config.handover_timeout } else { RELOCK_PAUSE })
    }

    /// Retries until the database responds. Failures are not reported, because those of the heartbeat are.
    async fn declare(&self, key: i64) -> Result<(), Evicted> {
        let urgent_until = self.now() + WINDOW;
        loop {
            match self.store.declare_lock(self.holder.me, key).await {
                Ok(live) => return live.then_some(()).ok_or(Evicted),
                Err(_) => sleep(takeover::check_interval(self.now() < urgent_until) / 2).await,
            }
        }
    }

    /// Checks until a check fails. Returns the error, and when running calls must be suspended. Notifies `slow`
    /// of a check that may not return in time.
    async fn keep_checking(
        &self,
        lock: &mut dyn SessionLock,
        mut seen: LockObservations,
        since: Duration,
        slow: &Notify,
    ) -> (String, Duration) {
        let mut members = Vec::new();
        let (mut confirmed_at, mut due, mut changed_at) = (since, since, since);
        loop {
            let sent_at = self.now();
            let cancel_at = takeover::cancel_at(confirmed_at, due, sent_at);
            let (mut check, wake_at) = (lock.check(), cancel_at.min(sent_at + SLOW_CHECK));
            let mut reply = timeout(wake_at.saturating_sub(sent_at), &mut check).await;
            let after_pause = takeover::after_pause(cancel_at, wake_at, self.now());
            let cancel_at = after_pause.unwrap_or(cancel_at);
            if reply.is_err() {
                slow.notify_one();
                reply = timeout(cancel_at.saturating_sub(self.now()), check).await;
            }
            let mut locks = match reply {
                Ok(Ok(locks)) => locks,
                Ok(Err(error)) => return (error.chain(), cancel_at),
                Err(_) => return (no_response(cancel_at.saturating_sub(sent_at)), cancel_at),
            };
            confirmed_at = sent_at;
            self.context.ownership().limit(Some(takeover::trusted_until(confirmed_at)));

            let now = self.now();
            let mut present = Vec::from_iter(locks.iter().map(|lock| lock.instance));
            present.sort_unstable();
            let changed = std::mem::replace(&mut members, present) != members;
            changed_at = if changed { now } else { changed_at };
            locks.retain(|lock| lock.instance != self.holder.me);
            let suspects = seen.observe(&locks, now, WINDOW);
            self.peers.crashed.send_if_modified(|crashed| {
                *crashed = suspects;
                changed || !crashed.is_empty()
            });

            // A new member is about to declare its lock, which counts only once it has been seen.
            let busy = self.context.ownership().permits_out() > 0 || now < changed_at + WINDOW;
            let next = sent_at + takeover::check_interval(busy);
            due = seen.next_expiry(now, WINDOW).map_or(next, |expiry| expiry.min(next)).max(now);
            if after_pause.is_some() {
                // This reply is too old to extend the lease, so the next check counts as overdue.
                due = sent_at;
            }
            sleep(due.saturating_sub(now)).await;
        }
    }

    fn now(&self) -> Duration {
        self.context.clock().now()
    }
}

fn no_response(limit: Duration) -> String {
    format!("no response within {} ms", limit.as_millis())
}
