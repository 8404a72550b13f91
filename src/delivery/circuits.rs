//! The circuit breakers of an instance. Calls report to them and ask them before they begin; the dispatcher asks them
//! what to leave out of its fetches and when to probe.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use super::{probe::Search, roll::roll};
use crate::{
    handler::{Entry, Registry},
    model::{
        name::Name,
        record::{Record, RecordId},
    },
    rules::circuit::{Circuit, Verdict},
    state::{ownership::Ownership, targets::Targets},
    store::Handlers,
    support::clock::Clock,
    telemetry::{Observers, Signal},
};

/// What to do with a record whose turn has come.
pub(super) enum Gate {
    Call,
    /// The circuit is open: the record stays in the table as it is.
    Leave,
    /// The circuit is open, and other handlers share the lanes. Leaving all their records out would stop keys that
    /// this handler has nothing to do with, so the record stops its own key, with this error and without a call.
    Defer(String),
}

/// What the circuits ask of the dispatcher now.
#[derive(Default)]
pub(super) struct Review {
    /// The numbers of the handlers whose records are left in the table.
    pub(super) left: Vec<usize>,
    /// The numbers of the handlers whose records are deferred.
    pub(super) deferred: Vec<usize>,
    /// The records that may be called nevertheless.
    pub(super) probes: Vec<RecordId>,
    /// The most runs of the handlers that ramp up, by number.
    pub(super) limits: Vec<(usize, usize)>,
    pub(super) wants_probe: bool,
    /// The time until the next review.
    pub(super) next: Option<Duration>,
}

/// The circuits of all handlers.
#[derive(Clone)]
pub(super) struct Circuits(Arc<Shared>);

struct Shared {
    /// By the number of the handler.
    breakers: Vec<Option<Breaker>>,
    observers: Observers,
    targets: Targets,
    clock: Clock,
}

struct Breaker {
    entry: Arc<Entry>,
    /// The stored ids that share the handler's lanes.
    members: Vec<Name>,
    is_in_group: bool,
    /// The concurrency at the end of a ramp.
    full: usize,
    /// Copies of the circuit's state, so that a healthy handler takes no lock.
    is_clean: AtomicBool,
    is_at_rest: AtomicBool,
    /// The circuit and its last error.
    state: Mutex<(Circuit, String)>,
}

impl Circuits {
    /// `concurrency`: the most calls of plain handlers and of transactional ones.
    pub(super) fn new(
        registry: &Registry,
        observers: &Observers,
        ownership: &Ownership,
        concurrency: (usize, usize),
    ) -> Self {
        let breaker = |entry: &Arc<Entry>| {
            let circuit = Circuit::new(entry.circuit_breaker.clone()?, &entry.retry);
            let most = if entry.form.is_transactional() { concurrency.1 } else { concurrency.0 };
            Some(Breaker {
                entry: Arc::clone(entry),
                members: registry.groups.members(&entry.id.as_str().into()),
                is_in_group: registry.entries().filter(|other| other.lane == entry.lane).count() > 1,
                full: entry.concurrency.map_or(most, |own| own.min(most)),
                is_clean: AtomicBool::new(true),
                is_at_rest: AtomicBool::new(true),
                state: Mutex::new((circuit, String::new())),
            })
        };
        Self(Arc::new(Shared {
            breakers: registry.entries().map(breaker).collect(),
            observers: observers.clone(),
            targets: ownership.vitals().targets().clone(),
            clock: ownership.clock(),
        }))
    }

    pub(super) fn gate(&self, entry: &Entry, id: RecordId) -> Gate {
        let Some(breaker) = self.of(entry.number).filter(|breaker| !breaker.is_clean.load(Relaxed)) else {
            return Gate::Call;
        };
        let (circuit, error) = &*breaker.state.lock().unwrap_or_else(PoisonError::into_inner);
        match circuit.is_open() && circuit.probe() != Some(id) {
            false => Gate::Call,
            true if breaker.is_in_group => Gate::Defer(format!("not tried, the circuit is open: {error}")),
            true => Gate::Leave,
        }
    }

    pub(super) fn succeeded(&self, entry: &Entry, id: RecordId) {
        if let Some(breaker) = self.of(entry.number).filter(|breaker| !breaker.is_clean.load(Relaxed)) {
            self.change(breaker, None, |circuit, now| circuit.succeeded(id, now));
        }
    }

    /// A call has failed with an error that an outage could cause.
    pub(super) fn failed(
        &self,
        entry: &Entry,
        record: &Record,
        (error, retry_after): (&str, Option<Duration>),
    ) -> Verdict {
        let Some(breaker) = self.of(entry.number) else { return Verdict::Counts };
        let call = (record.delivery.id, xxhash_rust::xxh3::xxh3_64(record.delivery.key.as_bytes()));
        self.change(breaker, Some(error), |circuit, now| circuit.failed(call, retry_after, now))
    }

    /// Brings the circuits up to date. A probe that has left memory without a verdict was inconclusive.
    pub(super) fn review(
        &self,
        is_paused: impl Fn(&str) -> bool,
        in_memory: impl Fn(RecordId) -> bool,
    ) -> Review {
        let mut review = Review::default();
        for breaker in self.restless() {
            let number = breaker.entry.number;
            self.change(breaker, None, |circuit, now| {
                if circuit.probe().is_some_and(|id| !in_memory(id)) {
                    circuit.inconclusive(now);
                }
                let next = circuit.advance(now).filter(|at| *at > now).map(|at| at - now);
                review.next = review.next.into_iter().chain(next).min();
                review.limits.extend(circuit.ramp_limit(breaker.full, now).map(|limit| (number, limit)));
                if !is_paused(&breaker.entry.id) {
                    review.wants_probe |= circuit.wants_probe(now);
                    review.probes.extend(circuit.probe());
                }
                match (circuit.is_open(), breaker.is_in_group) {
                    (true, true) => review.deferred.push(number),
                    (true, false) => review.left.push(number),
                    (false, _) => {}
                }
            });
        }
        review
    }

    /// The search for a probe that is due. [`Circuits::found`] or [`Circuits::search_failed`] must follow.
    pub(super) fn seek(&self, is_paused: impl Fn(&str) -> bool) -> Option<Search> {
        self.restless().filter(|breaker| !is_paused(&breaker.entry.id)).find_map(|breaker| {
            let ((place, avoid), now) =
                self.change(breaker, None, |circuit, now| Some((circuit.seek(now)?, now)))?;
            Some(Search {
                handler: breaker.entry.number,
                own: Handlers::AnyOf(breaker.entry.stored_ids().map(Name::from).collect()),
                members: Handlers::AnyOf(breaker.members.clone()),
                place,
                roll: roll(now.as_micros() as i64, 0),
                avoid,
            })
        })
    }

    pub(super) fn found(&self, handler: usize, id: Option<RecordId>) {
        if let Some(breaker) = self.of(handler) {
            self.change(breaker, None, |circuit, now| circuit.found(id, now));
        }
    }

    pub(super) fn search_failed(&self, handler: usize) {
        if let Some(breaker) = self.of(handler) {
            self.change(breaker, None, Circuit::inconclusive);
        }
    }

    fn of(&self, handler: usize) -> Option<&Breaker> {
        self.0.breakers.get(handler)?.as_ref()
    }

    fn restless(&self) -> impl Iterator<Item = &Breaker> {
        self.0.breakers.iter().flatten().filter(|breaker| !breaker.is_at_rest.load(Relaxed))
    }

    /// Changes a circuit, and reports what has become of its outage. The lock is held meanwhile, so that reports
    /// keep the order of the changes.
    fn change<T>(
        &self,
        breaker: &Breaker,
        error: Option<&str>,
        change: impl FnOnce(&mut Circuit, Duration) -> T,
    ) -> T {
        let Shared { observers, targets, clock, .. } = &*self.0;
        let (circuit, last_error) = &mut *breaker.state.lock().unwrap_or_else(PoisonError::into_inner);
        let (now, before, was_open) = (clock.now(), circuit.outage_since(), circuit.is_open());
        let result = change(circuit, now);
        breaker.is_clean.store(circuit.is_clean(), Relaxed);
        breaker.is_at_rest.store(circuit.is_at_rest(), Relaxed);
        if let Some(error) = error {
            error.clone_into(last_error);
        }
        let handler = || Name::from(breaker.entry.id.as_str());
        let signals = match (before, circuit.outage_since()) {
            (Some(since), None) => [
                Some(Signal::CircuitClosed { handler: handler(), lasted: now.saturating_sub(since) }),
                targets.circuit_closed(&handler(), now),
            ],
            (_, Some(since)) if error.is_some() || was_open != circuit.is_open() => {
                let opened = || Signal::CircuitOpened { handler: handler(), error: last_error.clone() };
                let (state, alarm) = ((since, circuit.is_open()), breaker.entry.retry.unavailable_alarm);
                [
                    before.is_none().then(opened),
                    targets.circuit_failed(&handler(), state, last_error, (now, alarm)),
                ]
            }
            _ => [None, None],
        };
        signals.into_iter().flatten().for_each(|signal| observers.emit(signal));
        result
    }
}
