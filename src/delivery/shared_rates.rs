//! Keeps the turns of shared rates.
//!
//! Each handler has its own reservations, even under the same name, so the database serves handlers in turn just as it serves
//! replicas.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    outcome::{Outcome, Run},
    reservations::{Reservations, Reserved},
};
use crate::{
    handler::Registry,
    model::record::{Change, RecordId},
    rules::rate::{
        Rate,
        shared::{self, Turns, slack},
    },
    state::ownership::Ticket,
    store::WantedTurns,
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
    /// The turns of recent calls, by their first records.
    taken: Mutex<VecDeque<(RecordId, shared::Turn)>>,
}

impl SharedRate {
    fn turns(&self) -> MutexGuard<'_, Turns> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn taken(&self) -> MutexGuard<'_, VecDeque<(RecordId, shared::Turn)>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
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
        Some(rate.origin + rate.turns().resumes_at())
    }

    pub(super) fn take_turn(&self, run: &Run) {
        let Some(rate) = self.0.get(&run.entry.number) else { return };
        let (turn, now, mut taken) = (rate.turns().take(), rate.origin.elapsed(), rate.taken());
        while taken.pop_front_if(|(_, turn)| turn.has_expired(now)).is_some() {}
        taken
            .extend(run.lanes.first().and_then(|lane| lane.items.first()).map(|(item, _)| (item.id(), turn)));
    }

    /// A call that its account has throttled has sent nothing, so another may have its turn.
    pub(super) fn complete_run(&self, run: &Run) {
        if let Some(rate) = self.0.get(&run.entry.number)
            && let Some((item, Outcome::Changed(change))) =
                run.lanes.first().and_then(|lane| lane.items.first())
            && matches!(&**change, Change::Delay { delay, .. } if delay.place.is_some())
        {
            let mut taken = rate.taken();
            let found = taken.iter().rposition(|(record, _)| *record == item.id());
            found
                .and_then(|at| taken.remove(at))
                .into_iter()
                .for_each(|(_, turn)| rate.turns().give_back(turn, rate.origin.elapsed()));
        }
    }
}

/// The requests for further turns that are in flight.
pub(super) struct Refills {
    rates: SharedRates,
    reservations: Reservations,
    tasks: JoinSet<()>,
}

impl Refills {
    pub(super) fn new(registry: &Registry, reservations: &Reservations) -> Self {
        let rates = registry.entries().filter_map(|entry| {
            let (name, limit) = entry.enforced_shared_rate()?.clone();
            let (origin, turns, taken) = (Instant::now(), Mutex::new(Turns::new(limit)), Mutex::default());
            Some((entry.number, Arc::new(SharedRate { name, limit, origin, turns, taken })))
        });
        Self {
            rates: SharedRates(rates.collect()),
            reservations: reservations.clone(),
            tasks: JoinSet::new(),
        }
    }

    pub(super) fn rates(&self) -> SharedRates {
        self.rates.clone()
    }

    /// Sends the requests of handlers that have run out of turns.
    pub(super) fn start(&mut self) {
        for rate in self.rates.0.values() {
            let Some(turns) = rate.turns().request() else { continue };
            let answer =
                self.reservations.reserve(WantedTurns { name: rate.name.clone(), limit: rate.limit, turns });
            let rate = Arc::clone(rate);
            self.tasks.spawn(async move {
                match answer.await {
                    Ok(Reserved { ends_in, asked, answered }) => {
                        rate.turns().reserved(ends_in, answered - rate.origin, answered - asked);
                    }
                    Err(_) => {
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
    rate: (String, Rate),
    taken: Instant,
    ticket: Ticket,
}

impl Turn {
    pub(super) fn of(run: &Run) -> Option<Self> {
        let rate = run.entry.enforced_shared_rate()?.clone();
        let ticket = run.lanes.first()?.items.first()?.0.permit.ticket();
        Some(Self { rate, taken: Instant::now(), ticket })
    }

    /// Returns whether the call may begin, after waiting for another turn if this one has passed.
    pub(super) async fn renew_if_late(self, reservations: &Reservations) -> bool {
        self.taken.elapsed() <= slack(self.rate.1)
            || wait_for_turn(reservations, &self.rate, || self.ticket.may_start()).await
    }
}

/// Waits for the turn of a run's further call, such as that of a failed batch's half. Returns false if the reservation fails, or
/// once the call may not start.
pub(super) async fn wait_for_turn(
    reservations: &Reservations,
    (name, limit): &(String, Rate),
    may_start: impl Fn() -> bool,
) -> bool {
    let (origin, mut turns) = (Instant::now(), Turns::new(*limit));
    while may_start() {
        if turns.is_due(origin.elapsed(), |_| 1) {
            return true;
        }
        let Some(count) = turns.request() else {
            sleep(turns.resumes_at().saturating_sub(origin.elapsed()).min(RECHECK)).await;
            continue;
        };
        let answer = reservations.reserve(WantedTurns { name: name.clone(), limit: *limit, turns: count });
        let Ok(Reserved { ends_in, asked, answered }) = answer.await else { break };
        turns.reserved(ends_in, answered - origin, answered - asked);
    }
    false
}
