//! What keeps failing in one session, and how well its handlers deliver. Times are on the clock.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use crossbeam_utils::CachePadded;

use crate::{
    model::name::Name,
    rules::ejection::streak::{FailedTry, Failures, RecentAttempts, Streak, Surplus},
    support::wake::Wake,
    telemetry::{
        Trouble, TroubleCause,
        report::{DeliveryReport, WINDOW},
    },
};

/// What fails, and for which handler.
pub(crate) type Subject = (TroubleCause, Option<Name>);

#[derive(Default)]
pub(crate) struct Troubles {
    /// Failing database calls, with their last errors.
    database: Mutex<BTreeMap<Subject, (Failures, String)>>,
    /// Whether transactions are among them, so that the claimer takes no lock.
    cannot_begin: AtomicBool,
    begin_failed: Wake,
    /// By handler number.
    handlers: OnceLock<Vec<CachePadded<HandlerCalls>>>,
    /// The [`RecentAttempts`] of all handlers together.
    recent: AtomicU64,
}

struct HandlerCalls {
    id: Name,
    /// Its [`RecentAttempts`].
    recent: AtomicU64,
    /// When its last successful call began, in milliseconds. Zero if there was none.
    delivered_at: AtomicU64,
    /// Its [`Surplus`].
    surplus: AtomicU64,
    /// Whether the streak has begun, so that a success takes no lock otherwise.
    has_streak: AtomicBool,
    /// With the last error.
    streak: Mutex<(Streak, String)>,
}

impl HandlerCalls {
    /// Pays for a failed first attempt from the surplus, if it was overtaken. Returns whether it did.
    fn spend_surplus(&self, failed: FailedTry) -> bool {
        if failed.began.as_millis() as u64 > self.delivered_at.load(Relaxed) {
            return false;
        }
        let less = |before| Surplus(before).less_failure(failed.ended).map(|rest| rest.0);
        self.surplus.try_update(Relaxed, Relaxed, less).is_ok()
    }
}

/// One trouble of this session.
pub(crate) struct OwnTrouble {
    pub(crate) subject: Subject,
    pub(crate) failures: Failures,
    error: String,
}

impl OwnTrouble {
    pub(crate) fn at(&self, now: Duration) -> Trouble {
        let (cause, handler) = self.subject.clone();
        Trouble::new(cause, handler, now.saturating_sub(self.failures.since), self.error.clone())
    }
}

impl Troubles {
    /// Takes the ids in the order of their numbers. The calls of a handler are ignored until then.
    pub(crate) fn set_handlers(&self, ids: impl Iterator<Item = Name>) {
        let calls = |id| {
            let (recent, delivered_at, surplus, has_streak, streak) = Default::default();
            CachePadded::new(HandlerCalls { id, recent, delivered_at, surplus, has_streak, streak })
        };
        self.handlers.get_or_init(|| ids.map(calls).collect());
    }

    pub(crate) fn database_failed(&self, subject: Subject, failed: FailedTry, error: String) {
        let (mut database, is_begin) = (lock(&self.database), subject.0 == TroubleCause::Transactions);
        let (failures, last_error) =
            database.entry(subject).or_insert((Failures::of_database(failed), String::new()));
        failures.add(failed);
        *last_error = error;
        if is_begin && !self.cannot_begin.swap(true, Relaxed) {
            self.begin_failed.notify();
        }
    }

    /// One transaction that begins ends the trouble of all handlers, because they share the pool.
    pub(crate) fn database_succeeded(&self, cause: TroubleCause) {
        let mut database = lock(&self.database);
        database.retain(|(of, _), _| *of != cause);
        if cause == TroubleCause::Transactions {
            self.cannot_begin.store(false, Relaxed);
        }
    }

    pub(crate) fn cannot_begin(&self) -> bool {
        self.cannot_begin.load(Relaxed)
    }

    /// Returns once transactions cannot begin.
    pub(crate) async fn until_begin_fails(&self) {
        while !self.cannot_begin() {
            self.begin_failed.notified().await;
        }
    }

    /// Counts a first attempt that has contacted its target.
    pub(crate) fn first_attempt(&self, handler: usize, delivered: bool) {
        for recent in self.of(handler).map(|calls| &calls.recent).into_iter().chain([&self.recent]) {
            // While all attempts deliver, nothing is written.
            let next = |before| Some(RecentAttempts(before).and(delivered).0).filter(|next| *next != before);
            let _ = recent.try_update(Relaxed, Relaxed, next);
        }
    }

    /// The call that began at this time has delivered its record.
    pub(crate) fn delivered(&self, handler: usize, began: Duration, is_batch: bool, is_first: bool) {
        let Some(calls) = self.of(handler) else { return };
        let millis = (began.as_millis() as u64).max(1);
        if calls.delivered_at.load(Relaxed) < millis {
            calls.delivered_at.store(millis, Relaxed);
        }
        if is_first {
            let more = |before| Some(Surplus(before).and_delivery(began).0);
            let _ = calls.surplus.try_update(Relaxed, Relaxed, more);
        }
        if calls.has_streak.load(Relaxed) {
            let (streak, _) = &mut *lock(&calls.streak);
            calls.has_streak.store(!streak.succeeded(began, is_batch, is_first), Relaxed);
        }
    }

    /// A call has failed in a way that this replica may have caused. See [`Streak::failed`].
    pub(crate) fn call_failed(
        &self,
        handler: usize,
        failed: FailedTry,
        first_of_key: Option<u64>,
        error: &str,
    ) {
        let Some(calls) = self.of(handler) else { return };
        let (streak, last_error) = &mut *lock(&calls.streak);
        let is_paid_for = first_of_key.is_some() && calls.spend_surplus(failed);
        if is_paid_for && streak.failures().is_none() {
            return;
        }
        streak.failed(failed, first_of_key);
        error.clone_into(last_error);
        calls.has_streak.store(true, Relaxed);
    }

    /// All troubles, except those whose records are evidently gone, because nothing was tried for minutes.
    pub(crate) fn list(&self, now: Duration) -> Vec<OwnTrouble> {
        let database = lock(&self.database).clone().into_iter();
        let mut all = Vec::from_iter(database.map(|(subject, (failures, error))| OwnTrouble {
            subject,
            failures,
            error,
        }));
        for calls in self.handlers().iter().filter(|calls| calls.has_streak.load(Relaxed)) {
            let (streak, error) = &*lock(&calls.streak);
            if let Some(failures) = streak.failures() {
                let subject = (TroubleCause::Handler, Some(calls.id.clone()));
                all.push(OwnTrouble { subject, failures, error: error.clone() });
            }
        }
        all.retain(|trouble| now < trouble.failures.latest.ended + WINDOW);
        all
    }

    /// How the handler with this number delivers, or all of them.
    pub(crate) fn deliveries(&self, handler: Option<usize>, now: Duration) -> DeliveryReport {
        let (recent, last) = match handler.and_then(|number| self.of(number)) {
            Some(calls) => (&calls.recent, calls.delivered_at.load(Relaxed)),
            None => {
                let times = self.handlers().iter().map(|calls| calls.delivered_at.load(Relaxed));
                (&self.recent, times.max().unwrap_or_default())
            }
        };
        DeliveryReport {
            mostly_succeed: RecentAttempts(recent.load(Relaxed)).mostly_delivered(),
            last_age_ms: (last > 0).then(|| (now.as_millis() as u64).saturating_sub(last)),
        }
    }

    /// Whether this handler, or any, has delivered a record in this session.
    pub(crate) fn has_delivered(&self, handler: Option<&Name>) -> bool {
        let mut calls = self.handlers().iter().filter(|calls| handler.is_none_or(|id| calls.id == *id));
        calls.any(|calls| calls.delivered_at.load(Relaxed) > 0)
    }

    fn handlers(&self) -> &[CachePadded<HandlerCalls>] {
        self.handlers.get().map_or(&[], Vec::as_slice)
    }

    fn of(&self, handler: usize) -> Option<&HandlerCalls> {
        self.handlers().get(handler).map(|calls| &**calls)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
