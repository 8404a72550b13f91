//! The rules of retries and outages for the consumer, whose messages are in memory.

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher, RandomState},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    handler::HandlerError,
    model::record::{Destination, RecordId},
    rules::{
        lifecycle::{LastResort, RetryState, Step, after_failure},
        outage::{
            circuit::{FailedCall, Place},
            evidence::Attempt,
            settings::CircuitBreaker,
            verdict::{Failure, Postponed, Refusal, TargetHealth, Verdict},
        },
        retry::RetryPolicy,
    },
};

/// What one process knows of one handler's target. Without settings, it only keeps evidence.
pub struct Breaker {
    state: Mutex<State>,
    origin: Instant,
    timeout: Duration,
}

struct State {
    target: TargetHealth,
    /// The number of failing messages of each destination.
    waiting: HashMap<Destination, usize>,
}

/// What the circuit of the whole target permits.
#[derive(Debug, Default)]
pub struct Admission {
    /// The most concurrent calls, not counting probes.
    pub limit: Option<usize>,
    /// A message to call as a probe.
    pub probe: Option<RecordId>,
    /// When to ask again.
    pub until: Option<Instant>,
}

/// The attempts of one message. The breaker forgets the message when this is dropped.
pub struct Attempts {
    breaker: Arc<Breaker>,
    id: RecordId,
    key: u64,
    arrived: Duration,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    /// The destination of the latest call, or `None` if it has sent nothing.
    destination: Option<Destination>,
    began: Duration,
    failures: u32,
    failing_since: Option<Duration>,
    /// For how long it had been failing before that, in other processes.
    earlier: Duration,
    waits_for: Option<Destination>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A number in `0..1`.
fn jitter_sample() -> f64 {
    (RandomState::new().hash_one(()) >> 11) as f64 / (1_u64 << 53) as f64
}

impl Breaker {
    /// `timeout` is the longest time of a call.
    pub fn new(settings: Option<CircuitBreaker>, timeout: Duration) -> Arc<Self> {
        let state = State { target: TargetHealth::new(settings, false), waiting: HashMap::new() };
        Arc::new(Self { state: Mutex::new(state), origin: Instant::now(), timeout })
    }

    /// Begins the attempts of a message. Ids rise in the order of arrival, and `key` is a hash of the key.
    pub fn track(self: &Arc<Self>, id: RecordId, key: u64) -> Attempts {
        Attempts {
            breaker: Arc::clone(self),
            id,
            key,
            arrived: self.origin.elapsed(),
            history: Mutex::default(),
        }
    }

    /// For how long a circuit has been open, if that is worth an alarm.
    pub fn outage(&self) -> Option<Duration> {
        let (state, now) = self.state();
        Some(now.saturating_sub(state.target.outage()?.0.outage_since()?))
    }

    /// Brings the circuit up to date, and picks a probe from the `due` messages. `is_pending` tells whether an earlier probe
    /// has yet to end, and `full` is the concurrency at the end of a ramp.
    pub fn admission<T>(
        &self,
        due: &BTreeMap<RecordId, T>,
        is_pending: impl Fn(RecordId) -> bool,
        full: usize,
    ) -> Admission {
        let (mut state, now) = self.state();
        let Some((circuit, _)) = &mut state.target.whole else { return Admission::default() };
        for ended in circuit.probes().filter(|id| !is_pending(*id)) {
            circuit.inconclusive(Some(ended), now);
        }
        circuit.expect_arrivals();
        let probe = circuit.seek(now).and_then(|(place, avoid)| {
            let mut ids = due.keys().copied().filter(|id| !avoid.contains(id));
            let probe = match place {
                Place::Front => ids.next(),
                Place::Newest => ids.next_back(),
                Place::After(backlog) => ids.next_back().filter(|id| *id > backlog),
                Place::Random => ids.nth((ids.clone().count() as f64 * jitter_sample()) as usize),
            };
            circuit.found(probe, now);
            probe
        });
        circuit.expect_arrivals();
        let until = circuit.advance(now).and_then(|at| self.origin.checked_add(at));
        Admission {
            limit: if circuit.stops_calls() { Some(0) } else { circuit.ramp_limit(full, now) },
            probe,
            until,
        }
    }

    fn state(&self) -> (MutexGuard<'_, State>, Duration) {
        let (mut state, now) = (lock(&self.state), self.origin.elapsed());
        let State { target, waiting } = &mut *state;
        target.purge(now, |destination| waiting.contains_key(&destination));
        (state, now)
    }
}

impl State {
    fn set_waiting(&mut self, history: &mut History, destination: Option<Destination>) {
        if let Some(before) = std::mem::replace(&mut history.waits_for, destination)
            && let Some(count @ 2..) = self.waiting.remove(&before)
        {
            self.waiting.insert(before, count - 1);
        }
        if let Some(destination) = destination {
            *self.waiting.entry(destination).or_default() += 1;
        }
    }
}

impl Attempts {
    /// A call begins.
    pub fn begin(&self) {
        let mut history = lock(&self.history);
        (history.destination, history.began) = (Some(Destination::WHOLE), self.breaker.origin.elapsed());
    }

    /// Like [`Delivery::sends_to`](crate::Delivery::sends_to).
    pub fn sends_to(&self, destination: &str) -> Result<(), HandlerError> {
        let (mut history, (mut state, now)) = (lock(&self.history), self.breaker.state());
        let destination = Destination::named(destination);
        let waited = history.earlier + now.saturating_sub(history.failing_since.unwrap_or(now));
        let admitted = state.target.admit((destination, self.id), (self.breaker.timeout, waited), now);
        history.destination = admitted.is_ok().then_some(destination);
        admitted.map_err(|Refusal { delay, last_error }| {
            HandlerError::new(format!("not tried, the circuit is open: {last_error}"))
                .postponed_for(Postponed::Circuit(destination), delay)
        })
    }

    /// Like [`Delivery::sends_nothing`](crate::Delivery::sends_nothing).
    pub fn sends_nothing(&self) {
        lock(&self.history).destination = None;
    }

    /// Whether a call has failed in this process.
    pub fn has_failed(&self) -> bool {
        lock(&self.history).failing_since.is_some()
    }

    /// Continues a wait that began this long ago.
    pub fn resume(&self, waited: Duration) {
        lock(&self.history).earlier = waited;
    }

    /// The call has succeeded.
    pub fn succeeded(&self) {
        let (history, (mut state, now)) = (lock(&self.history), self.breaker.state());
        if let Some(attempt) =
            self.attempt(&history).filter(|_| !state.target.is_clean() || history.failures > 0)
        {
            state.target.served(attempt, now);
        }
    }

    /// The message is a duplicate, and needed no call. That is no evidence, but it resets the circuit, behind which the other
    /// duplicates of a redelivery would leave only as probes.
    pub fn skipped(&self) {
        let (mut state, now) = self.breaker.state();
        if let Some((circuit, _)) = &mut state.target.whole {
            circuit.succeeded(now, now);
        }
    }

    /// The call has failed with this error and its text. Returns the next step and the failures that have counted.
    pub fn failed(&self, cause: &HandlerError, error: &str, policy: &RetryPolicy) -> (Step, u32) {
        // A waiting message holds back its partition's commits, so an error cannot ask for more than `max_delay`.
        let policy = &policy.clone().max_delay(policy.max_delay);
        let (mut history, (mut state, now)) = (lock(&self.history), self.breaker.state());
        let destination = match cause.postponed() {
            Some(Postponed::Circuit(destination)) => destination,
            _ => history.destination.unwrap_or(Destination::WHOLE),
        };
        state.set_waiting(&mut history, Some(destination));
        // An open circuit may have held the message back before its first call.
        let held_for = state.target.held_for(destination, now).min(now.saturating_sub(self.arrived));
        let since = now.saturating_sub(held_for.saturating_sub(history.earlier));
        let waited = history.earlier + now.saturating_sub(*history.failing_since.get_or_insert(since));
        let (fault, jitter_sample) = (cause.fault(), jitter_sample());
        let (retry_after, is_pacing) = (fault.retry_after, cause.is_pacing());
        let failure = Failure {
            record: self.id.cast_unsigned(),
            attempt: self.attempt(&history),
            postponed: cause.postponed(),
            call: FailedCall { id: self.id, key: self.key, retry_after, is_pacing, policy, waited },
            fault,
            error,
            is_refutable: cause.is_refutable(),
            has_company: false,
            jitter_sample,
        };
        let (verdict, _) = state.target.judge(failure, now);
        history.failures = history.failures.saturating_add((!matches!(verdict, Verdict::Waits(_))).into());
        let so_far = RetryState { failures: history.failures, waited };
        (after_failure(fault, verdict, so_far, policy, LastResort::Fail, jitter_sample), history.failures)
    }

    fn attempt(&self, history: &History) -> Option<Attempt> {
        let History { destination, began, failures, .. } = *history;
        Some(Attempt {
            record: self.id.cast_unsigned(),
            failures,
            epoch: 0,
            destination: destination?,
            began,
        })
    }
}

impl Drop for Attempts {
    fn drop(&mut self) {
        let (mut history, (mut state, now)) = (lock(&self.history), self.breaker.state());
        state.set_waiting(&mut history, None);
        state.target.forget(self.id.cast_unsigned(), (history.destination, self.id), now);
    }
}
