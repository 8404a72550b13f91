//! Reserves the calls of shared rates in the database.
//!
//! Each handler has its own reservations, even under the same name, so the database serves handlers in turn just as it serves
//! replicas.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::outcome::Run;
use crate::{
    handler::Registry,
    rules::rate::{
        Rate,
        shared::{Turns, slack},
    },
    state::ownership::Ticket,
    store::Store,
    telemetry::Observers,
};

/// The pause after a reservation has failed.
const ERROR_PAUSE: Duration = Duration::from_millis(500);
/// How long a run that waits for a turn can delay a handover.
const RECHECK: Duration = Duration::from_millis(50);

/// The turns of the handlers that have a shared rate, by their numbers.
#[derive(Clone, Default)]
pub(super) struct SharedRates(BTreeMap<usize, Arc<SharedRate>>);

struct SharedRate {
    name: String,
    limit: Rate,
    /// The zero of the times in `turns`.
    origin: Instant,
    turns: Mutex<Turns>,
}

impl SharedRate {
    fn turns(&self) -> MutexGuard<'_, Turns> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SharedRates {
    /// Whether a run of this handler may begin; see [`Turns::is_due`].
    pub(super) fn has_turn(
        &self,
        handler: usize,
        now: Instant,
        waiting: impl FnOnce(usize) -> usize,
    ) -> bool {
        self.0.get(&handler).is_none_or(|rate| rate.turns().is_due(now - rate.origin, waiting))
    }

    pub(super) fn has_missed(&self, handler: usize) -> bool {
        self.0.get(&handler).is_some_and(|rate| rate.turns().has_missed())
    }

    pub(super) fn next_turn(&self, handler: usize) -> Option<Instant> {
        let rate = self.0.get(&handler)?;
        Some(rate.origin + rate.turns().next()?)
    }

    pub(super) fn take_turn(&self, handler: usize) {
        if let Some(rate) = self.0.get(&handler) {
            rate.turns().take();
        }
    }
}

/// The reservations in flight.
pub(super) struct Reservations {
    rates: SharedRates,
    store: Arc<dyn Store>,
    observers: Observers,
    tasks: JoinSet<()>,
}

impl Reservations {
    pub(super) fn new(registry: &Registry, store: &Arc<dyn Store>, observers: &Observers) -> Self {
        let rates = registry.entries().filter_map(|entry| {
            let (name, limit) = entry.enforced_shared_rate()?.clone();
            let rate =
                SharedRate { name, limit, origin: Instant::now(), turns: Mutex::new(Turns::new(limit)) };
            Some((entry.number, Arc::new(rate)))
        });
        let (rates, tasks) = (SharedRates(rates.collect()), JoinSet::new());
        Self { rates, store: Arc::clone(store), observers: observers.clone(), tasks }
    }

    pub(super) fn rates(&self) -> SharedRates {
        self.rates.clone()
    }

    /// Sends the requests of handlers that have run out of turns.
    pub(super) fn start(&mut self) {
        for rate in self.rates.0.values() {
            let Some(count) = rate.turns().request() else { continue };
            let (rate, store, observers) =
                (Arc::clone(rate), Arc::clone(&self.store), self.observers.clone());
            self.tasks.spawn(async move {
                let sent = Instant::now();
                match store.reserve_rate(&rate.name, rate.limit, count).await {
                    Ok(ends_in) => rate.turns().reserved(ends_in, rate.origin.elapsed(), sent.elapsed()),
                    Err(error) => {
                        observers.emit(error.signal());
                        sleep(ERROR_PAUSE).await;
                        rate.turns().failed();
                    }
                }
            });
        }
    }

    /// Returns when a request has ended, and never while none is in flight.
    pub(super) async fn ended(&mut self) {
        if self.tasks.join_next().await.is_none() {
            std::future::pending().await
        }
    }
}

/// The turn that a run has taken before its call can begin.
pub(super) struct Turn {
    store: Arc<dyn Store>,
    rate: (String, Rate),
    taken: Instant,
    ticket: Ticket,
}

impl Turn {
    pub(super) fn of(run: &Run, store: &Arc<dyn Store>) -> Option<Self> {
        let rate = run.entry.enforced_shared_rate()?.clone();
        let ticket = run.lanes.first()?.items.first()?.0.permit.ticket();
        Some(Self { store: Arc::clone(store), rate, taken: Instant::now(), ticket })
    }

    /// Returns whether the call may begin, after waiting for another turn if this one has passed.
    pub(super) async fn renew_if_late(self, observers: &Observers) -> bool {
        self.taken.elapsed() <= slack(self.rate.1)
            || wait_for_turn(&*self.store, observers, &self.rate, || self.ticket.may_start()).await
    }
}

/// Waits for the turn of a run's further call, such as that of a failed batch's half. Returns false if the reservation fails, or
/// once the call may not start.
pub(super) async fn wait_for_turn(
    store: &dyn Store,
    observers: &Observers,
    (name, limit): &(String, Rate),
    may_start: impl Fn() -> bool,
) -> bool {
    let (origin, mut turns) = (Instant::now(), Turns::new(*limit));
    while may_start() {
        if turns.is_due(origin.elapsed(), |_| 1) {
            return true;
        }
        let Some(count) = turns.request() else {
            sleep(turns.next().unwrap_or_default().saturating_sub(origin.elapsed()).min(RECHECK)).await;
            continue;
        };
        let sent = Instant::now();
        match store.reserve_rate(name, *limit, count).await {
            Ok(ends_in) => turns.reserved(ends_in, origin.elapsed(), sent.elapsed()),
            Err(error) => {
                observers.emit(error.signal());
                break;
            }
        }
    }
    false
}
