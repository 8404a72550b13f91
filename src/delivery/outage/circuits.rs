//! What an instance knows of its handlers' targets. Calls report to it and ask it before they begin; the dispatcher asks it
//! what to leave out of its fetches and when to probe.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::probe::Search;
use crate::{
    delivery::jitter::jitter_sample,
    handler::{Admit, Entry, Groups, HandlerError, Registry, TestMode},
    model::{
        name::Name,
        record::{Delivery, Destination, Record, RecordId},
    },
    rules::outage::{
        circuit::Circuit,
        evidence::{Attempt, epoch},
        verdict::{Failure, Postponed, Refusal, TargetHealth, Verdict, Waiting},
    },
    state::context::InstanceContext,
    store::Handlers,
    support::clock::Clock,
    telemetry::{Observers, Signal},
};

/// What the circuits ask of the dispatcher now.
#[derive(Default)]
pub(crate) struct Review {
    /// The numbers of the handlers whose records are left in the table.
    pub(crate) left: Vec<usize>,
    /// The numbers of the group members whose records are fetched but not called. If they were left out, the other members
    /// would overtake them.
    pub(crate) blocked: Vec<usize>,
    /// The records that may be called nevertheless.
    pub(crate) probes: Vec<RecordId>,
    /// The most runs of the handlers that ramp up, by number.
    pub(crate) limits: Vec<(usize, usize)>,
    pub(crate) wants_probe: bool,
    /// The time until the next review.
    pub(crate) next: Option<Duration>,
}

/// The targets of all handlers, by their numbers.
#[derive(Clone)]
pub(crate) struct Circuits(Arc<[Arc<Breaker>]>);

struct Breaker {
    entry: Arc<Entry>,
    is_in_group: bool,
    /// The concurrency at the end of a ramp.
    full: usize,
    /// Copies of the target's state, so that a healthy handler takes no lock.
    is_clean: AtomicBool,
    is_at_rest: AtomicBool,
    target: Mutex<TargetHealth>,
    observers: Observers,
    clock: Clock,
    context: InstanceContext,
}

/// Identifies a record even if its id is given out again.
pub(crate) fn identity(record: &Record) -> u64 {
    xxh3_64_with_seed(record.delivery.event_id.as_bytes(), record.delivery.id.cast_unsigned())
}

/// The call of a record that began at this time, unless it has sent nothing.
pub(crate) fn attempt_of(record: &Record, began: Duration, is_claimed: bool) -> Option<Attempt> {
    Some(Attempt {
        destination: record.delivery.destination.get()?,
        record: identity(record),
        failures: record.failures(),
        epoch: epoch(record.delivery.generation, is_claimed),
        began,
    })
}

impl Circuits {
    /// `concurrency`: the most calls of plain handlers and of transactional ones.
    pub(crate) fn new(
        registry: &Registry,
        observers: &Observers,
        context: &InstanceContext,
        concurrency: (usize, usize),
    ) -> Self {
        // `run_once` shows a test what an outage does in production.
        let runs_until_idle = registry.test_mode.get() == TestMode::UntilIdle;
        let breaker = |entry: &Arc<Entry>| {
            let most = if entry.form.is_transactional() { concurrency.1 } else { concurrency.0 };
            let target = TargetHealth::new(entry.circuit_breaker.clone(), runs_until_idle);
            Arc::new(Breaker {
                entry: Arc::clone(entry),
                is_in_group: registry.entries().filter(|other| other.lane == entry.lane).count() > 1,
                full: entry.concurrency.map_or(most, |own| own.min(most)),
                is_clean: AtomicBool::new(true),
                is_at_rest: AtomicBool::new(true),
                target: Mutex::new(target),
                observers: observers.clone(),
                clock: context.clock(),
                context: context.clone(),
            })
        };
        Self(registry.entries().map(breaker).collect())
    }

    /// Whether the handler's circuit keeps it from being called with this record.
    pub(crate) fn stops(&self, entry: &Entry, id: RecordId) -> bool {
        let breaker = self.0.get(entry.number).filter(|breaker| !breaker.is_at_rest.load(Relaxed));
        let stops =
            |circuit: &mut Circuit, _| circuit.stops_calls() && circuit.probes().all(|probe| probe != id);
        breaker.and_then(|breaker| breaker.change_whole(stops)).unwrap_or(false)
    }

    /// The circuits of the handler's named destinations, if it has a breaker.
    pub(crate) fn of_destinations(&self, entry: &Entry) -> Option<Arc<dyn Admit>> {
        let breaker = self.0.get(entry.number).filter(|_| entry.circuit_breaker.is_some())?;
        Some(Arc::<Breaker>::clone(breaker))
    }

    /// The call that began at this time has succeeded.
    pub(crate) fn succeeded(&self, entry: &Entry, record: &Record, began: Duration, is_claimed: bool) {
        let matters = |breaker: &&Arc<Breaker>| !breaker.is_clean.load(Relaxed) || record.failures() > 0;
        let Some(breaker) = self.0.get(entry.number).filter(matters) else { return };
        breaker.change(false, |target, now| {
            let destination = record.delivery.destination.get();
            attempt_of(record, began, is_claimed).into_iter().for_each(|attempt| target.served(attempt, now));
            target.forget(identity(record), (destination, record.delivery.id), now);
        });
    }

    pub(crate) fn judge(&self, entry: &Entry, failure: Failure<'_>) -> (Verdict, Waiting) {
        let Some(breaker) = self.0.get(entry.number) else { return (Verdict::Counts, Waiting::Retry) };
        breaker.change(failure.postponed.is_none(), |target, now| target.judge(failure, now))
    }

    /// For how long an open circuit has held back the records of this destination, since the handler's last pause.
    pub(crate) fn held_for(&self, entry: &Entry, destination: Destination) -> Duration {
        let Some(breaker) = self.0.get(entry.number) else { return Duration::ZERO };
        breaker.change(false, |target, now| {
            target.held_for(destination, now).min(breaker.context.pauses().resumed_for(&entry.id, now))
        })
    }

    /// The record has ended without a success.
    pub(crate) fn forget(&self, entry: &Entry, record: &Record) {
        if let Some(breaker) = self.0.get(entry.number) {
            let call = (record.delivery.destination.get(), record.delivery.id);
            breaker.change(false, |target, now| target.forget(identity(record), call, now));
        }
    }

    /// Records may have been committed, and a new record is a probe.
    pub(crate) fn expect_arrivals(&self) {
        for breaker in self.restless() {
            breaker.change_whole(|circuit, _| circuit.expect_arrivals());
        }
    }

    /// Brings the circuits up to date. `is_pending`: whether a probe of the handler with this number has yet to be called
    /// or to end. One that has ended without a verdict was inconclusive.
    pub(crate) fn review(
        &self,
        is_paused: impl Fn(&str) -> bool,
        is_pending: impl Fn(usize, RecordId) -> bool,
    ) -> Review {
        let mut review = Review::default();
        for breaker in self.restless() {
            let number = breaker.entry.number;
            breaker.change_whole(|circuit, now| {
                for ended in circuit.probes().filter(|id| !is_pending(number, *id)) {
                    circuit.inconclusive(Some(ended), now);
                }
                let next = circuit.advance(now).filter(|at| *at > now).map(|at| at - now);
                review.next = review.next.into_iter().chain(next).min();
                review.limits.extend(circuit.ramp_limit(breaker.full, now).map(|limit| (number, limit)));
                if !is_paused(&breaker.entry.id) {
                    review.wants_probe |= circuit.wants_probe(now);
                    review.probes.extend(circuit.probes());
                }
                match (circuit.stops_calls(), breaker.is_in_group) {
                    (true, true) => review.blocked.push(number),
                    (true, false) => review.left.push(number),
                    (false, _) => {}
                }
            });
        }
        review
    }

    /// The search for the most overdue probe. [`Circuits::found`] or [`Circuits::search_failed`] must follow.
    pub(crate) fn seek(&self, groups: &Groups, is_paused: impl Fn(&str) -> bool) -> Option<Search> {
        let due = self.restless().filter(|breaker| !is_paused(&breaker.entry.id)).filter_map(|breaker| {
            Some((breaker.change_whole(|circuit, now| circuit.probe_due_since(now))??, breaker))
        });
        // With slow searches, the first circuit may always be due, and its records may wait for another member of its group.
        let (_, breaker) = due.min_by_key(|(since, _)| *since)?;
        let ((place, avoid), now) =
            breaker.change_whole(|circuit, now| Some((circuit.seek(now)?, now)))??;
        let (members, others, has_unknown) = groups.split(&[breaker.entry.id.as_str().into()]);
        Some(Search {
            handler: breaker.entry.number,
            own: Handlers::AnyOf(breaker.entry.stored_ids().map(Name::from).collect()),
            members: if has_unknown { Handlers::Except(others) } else { Handlers::AnyOf(members) },
            place,
            jitter_sample: jitter_sample(now.as_micros() as i64, 0),
            avoid,
        })
    }

    /// One of these sorted records to probe, instead of the one that a search has found. `None` if it was for a new record.
    pub(crate) fn substitute(&self, handler: usize, callable: Vec<RecordId>) -> Option<RecordId> {
        let choose = |circuit: &mut Circuit, now: Duration| {
            circuit.substitute(callable, jitter_sample(now.as_micros() as i64, 0))
        };
        self.0.get(handler)?.change_whole(choose)?
    }

    pub(crate) fn found(&self, handler: usize, id: Option<RecordId>) {
        if let Some(breaker) = self.0.get(handler) {
            breaker.change_whole(|circuit, now| circuit.found(id, now));
        }
    }

    /// The search has failed, or its record cannot be called now.
    pub(crate) fn search_failed(&self, handler: usize) {
        if let Some(breaker) = self.0.get(handler) {
            breaker.change_whole(|circuit, now| circuit.inconclusive(None, now));
        }
    }

    fn restless(&self) -> impl Iterator<Item = &Arc<Breaker>> {
        self.0.iter().filter(|breaker| !breaker.is_at_rest.load(Relaxed))
    }
}

impl Breaker {
    fn change_whole<T>(&self, change: impl FnOnce(&mut Circuit, Duration) -> T) -> Option<T> {
        self.change(false, |target, now| target.whole.as_mut().map(|(circuit, _)| change(circuit, now)))
    }

    /// Changes what is known, and reports what has become of an outage. The lock is held meanwhile, so
    /// that reports keep the order of the changes.
    fn change<T>(&self, has_failed: bool, change: impl FnOnce(&mut TargetHealth, Duration) -> T) -> T {
        let target = &mut *self.target.lock().unwrap_or_else(PoisonError::into_inner);
        let outage = |target: &TargetHealth| {
            let (circuit, _) = target.outage()?;
            // The circuit of one destination does not stop the handler, so it is reported as an unavailable target.
            let is_whole = target.whole.as_ref().is_some_and(|(whole, _)| whole.outage_since().is_some());
            Some((circuit.outage_since()?, is_whole && circuit.stops_calls()))
        };
        let (now, before) = (self.clock.now(), outage(target));
        target.purge(now, |destination| {
            self.entry.stored_ids().any(|id| self.context.outages().has_records(id, destination))
        });
        target.follow_retries(self.context.operator_retries(), now);
        let result = change(target, now);
        self.is_clean.store(target.is_clean(), Relaxed);
        self.is_at_rest.store(target.is_at_rest(), Relaxed);
        let error = target.outage().map_or("", |(_, error)| error);
        let handler = || Name::from(self.entry.id.as_str());
        let signals = match (before, outage(target)) {
            (Some((since, _)), None) => [
                Some(Signal::CircuitClosed { handler: handler(), lasted: now.saturating_sub(since) }),
                self.context.outages().circuit_closed(&handler(), now),
            ],
            (_, Some(state)) if has_failed || before != Some(state) => [
                before
                    .is_none()
                    .then(|| Signal::CircuitOpened { handler: handler(), error: error.to_owned() }),
                self.context.outages().circuit_failed(
                    &handler(),
                    state,
                    error,
                    (now, self.entry.retry.unavailable_alarm),
                ),
            ],
            _ => [None, None],
        };
        signals.into_iter().flatten().for_each(|signal| self.observers.emit(signal));
        result
    }
}

impl Admit for Breaker {
    fn admit(&self, destination: Destination, delivery: &Delivery) -> Result<(), HandlerError> {
        if self.is_clean.load(Relaxed) {
            return Ok(());
        }
        let admitted = self.change(false, |target, now| {
            let waited = self.context.failing_for(&self.entry.id, delivery, now);
            target.admit((destination, delivery.id), (self.entry.timeout, waited), now)
        });
        admitted.map_err(|Refusal { delay, last_error }| {
            HandlerError::new(format!("not tried, the circuit is open: {last_error}"))
                .postponed_for(Postponed::Circuit(destination), delay)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        delivery::fixtures,
        rules::outage::{circuit::FailedCall, settings::CircuitBreaker},
    };

    /// In a group, the searches of one member fail for as long as its records wait behind those of the other.
    #[tokio::test(start_paused = true)]
    async fn circuits_take_turns_if_a_search_outlasts_the_probe_interval() {
        let (registry, ownership) = (fixtures::group(["a", "b"]), fixtures::owning_all());
        let circuits =
            Circuits::new(&registry, &Observers::default(), &fixtures::instance(&ownership), (1, 1));
        let settings = CircuitBreaker { keys: 1, ..CircuitBreaker::default() };
        for breaker in circuits.0.iter() {
            breaker.change(false, |target, _| *target = TargetHealth::new(Some(settings.clone()), false));
            let (policy, waited) = (&breaker.entry.retry, Duration::ZERO);
            let call = FailedCall { id: 1, key: 1, retry_after: None, is_pacing: false, policy, waited };
            breaker.change_whole(|circuit, now| circuit.failed(call, true, now));
        }
        tokio::time::advance(settings.probe_interval).await;
        let mut searches = [0, 0];
        for _ in 0..20 {
            let handler = circuits.seek(&registry.groups, |_| false).unwrap().handler;
            searches[handler] += 1;
            tokio::time::advance(2 * settings.probe_interval).await;
            circuits.search_failed(handler);
        }
        assert!(searches.iter().all(|count| *count >= 5), "{searches:?}");
    }
}
