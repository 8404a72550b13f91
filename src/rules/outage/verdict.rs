//! Tells an outage of a handler's target from a bad record: the evidence decides whether a failure counts, and the circuits
//! whether a call is made.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use super::{
    circuit::{Circuit, EXHAUSTED_WAIT, FailedCall},
    evidence::{Attempt, Evidence, Finding},
    settings::CircuitBreaker,
};
use crate::{
    model::record::{Destination, Place, RecordId},
    rules::retry::Fault,
};

/// The most named destinations of a handler that have a circuit at a time. The calls of others are not stopped.
const MOST_CIRCUITS: usize = 4_096;
/// The shortest time between two passes over those circuits.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Why a call has not tried its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Postponed {
    /// The circuit of this destination is open.
    Circuit(Destination),
    /// Its destination is busy with other records.
    Turn,
    /// The rate of its account has no free turn.
    Rate(Place),
    /// The database has not reserved such a turn.
    Reservation(Place),
}

/// A call that has returned an error.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure<'a> {
    /// A hash of the record's identity.
    pub(crate) record: u64,
    /// `None` if the call has sent nothing.
    pub(crate) attempt: Option<Attempt>,
    pub(crate) postponed: Option<Postponed>,
    pub(crate) call: FailedCall<'a>,
    pub(crate) fault: Fault<'a>,
    pub(crate) error: &'a str,
    /// Whether the error says that the target is unavailable, unless its other calls are served.
    pub(crate) is_refutable: bool,
    /// Whether the same batch has delivered another record to the destination.
    pub(crate) has_company: bool,
    /// A number in `0..1`.
    pub(crate) jitter_sample: f64,
}

/// What a failure means for its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The retry policy applies.
    Counts,
    /// The record is tried again after this delay, and no attempt counts.
    Waits(Duration),
    /// The record has waited for `max_unavailable`, so the failure counts without evidence.
    Overdue,
}

/// What a record waits for after a failure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waiting {
    /// Only for its retry, if it has one.
    Retry,
    /// For a destination that may be down.
    Target(Destination),
    /// For as long as the destination, its circuit or the handler has asked. That alone raises no alarm.
    Asked(Destination),
    /// For its turn.
    Turn,
}

/// A call that an open circuit does not let through.
pub(crate) struct Refusal {
    pub(crate) delay: Duration,
    pub(crate) last_error: String,
}

/// What one instance knows of one handler's target.
#[derive(Debug)]
pub(crate) struct TargetHealth {
    settings: Option<CircuitBreaker>,
    /// For users' tests, whose few records produce no evidence.
    assumes_evidence: bool,
    evidence: Evidence,
    /// The circuit of the whole target and its last error. `None` without a breaker.
    pub(crate) whole: Option<(Circuit, String)>,
    named: HashMap<Destination, (Circuit, String)>,
    /// The named circuits that are worth an alarm, by the time at which they opened.
    alarming: BTreeSet<(Duration, Destination)>,
    purged_at: Duration,
    retries: u64,
}

impl TargetHealth {
    pub(crate) fn new(settings: Option<CircuitBreaker>, assumes_evidence: bool) -> Self {
        Self {
            whole: settings.clone().map(|settings| (Circuit::new(settings), String::new())),
            settings,
            assumes_evidence,
            evidence: Evidence::default(),
            named: HashMap::new(),
            alarming: BTreeSet::new(),
            purged_at: Duration::ZERO,
            retries: 0,
        }
    }

    /// Whether every call is admitted, and the success of a record that has never failed changes nothing.
    pub(crate) fn is_clean(&self) -> bool {
        let is_whole_clean = self.whole.as_ref().is_none_or(|(circuit, _)| circuit.is_clean());
        is_whole_clean && self.named.is_empty() && !self.evidence.is_wanted()
    }

    /// The circuit that the handler's alarm is about, and its last error: that of the whole target, or else the one that has
    /// been open longest.
    pub(crate) fn outage(&self) -> Option<&(Circuit, String)> {
        let named = self.alarming.iter().filter_map(|(_, destination)| self.named.get(destination));
        self.whole.iter().chain(named).find(|(circuit, _)| circuit.outage_since().is_some())
    }

    /// Whether the passing of time changes nothing that is reported.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.alarming.is_empty() && self.whole.as_ref().is_none_or(|(circuit, _)| circuit.is_at_rest())
    }

    /// Whether a record may be sent to a named destination. `timeout` is the longest time of a call, and `waited` is for
    /// how long the record has been failing.
    pub(crate) fn admit(
        &mut self,
        (destination, id): (Destination, RecordId),
        (timeout, waited): (Duration, Duration),
        now: Duration,
    ) -> Result<(), Refusal> {
        let Some((circuit, error)) = self.named.get_mut(&destination) else { return Ok(()) };
        circuit
            .admit(id, (timeout, waited), now)
            .map_err(|delay| Refusal { delay, last_error: error.clone() })
    }

    /// Takes the count of retries by operators. A new one makes every probe due.
    pub(crate) fn follow_retries(&mut self, retries: u64, now: Duration) {
        if std::mem::replace(&mut self.retries, retries) != retries {
            self.whole
                .iter_mut()
                .chain(self.named.values_mut())
                .for_each(|(circuit, _)| circuit.probe_now(now));
        }
    }

    /// For how long an open circuit has held back the records of this destination.
    pub(crate) fn held_for(&self, destination: Destination, now: Duration) -> Duration {
        let circuit = if destination == Destination::WHOLE {
            self.whole.as_ref()
        } else {
            self.named.get(&destination)
        };
        circuit.map_or(Duration::ZERO, |(circuit, _)| circuit.held_for(now))
    }

    /// Call it before [`Self::forget`].
    pub(crate) fn served(&mut self, attempt: Attempt, now: Duration) {
        let Attempt { destination, began, .. } = attempt;
        self.evidence.served(attempt, now);
        for (circuit, _) in self.whole.iter_mut().chain(self.named.get_mut(&destination)) {
            circuit.succeeded(began, now);
        }
    }

    /// The record has ended, or has failed for a reason of its own. If it was a probe, another takes its place.
    pub(crate) fn forget(
        &mut self,
        record: u64,
        (destination, id): (Option<Destination>, RecordId),
        now: Duration,
    ) {
        self.evidence.forget(record);
        if let Some((circuit, _)) = destination.and_then(|destination| self.named.get_mut(&destination))
            && circuit.probes().any(|probe| probe == id)
        {
            circuit.inconclusive(Some(id), now);
        }
    }

    /// Decides whether a failure counts, and what its record waits for. The Kafka consumer calls it too, in `inner/breaker.rs`.
    pub(crate) fn judge(&mut self, failure: Failure<'_>, now: Duration) -> (Verdict, Waiting) {
        let Failure { record, attempt, postponed, call, fault, .. } = failure;
        let waits = Verdict::Waits(fault.retry_after.unwrap_or_default());
        match (postponed, attempt, call.policy.may_be_outage(fault)) {
            (Some(Postponed::Turn | Postponed::Rate(_) | Postponed::Reservation(_)), ..) => {
                (waits, Waiting::Turn)
            }
            (Some(Postponed::Circuit(destination)), ..) => (waits, Waiting::Asked(destination)),
            (None, Some(attempt), true) => match self.weigh(attempt, &failure, now) {
                Verdict::Counts => (Verdict::Counts, Waiting::Retry),
                verdict if call.is_pacing => (verdict, Waiting::Asked(attempt.destination)),
                verdict => (verdict, Waiting::Target(attempt.destination)),
            },
            (None, None, true) if fault.unavailable => {
                let verdict = if call.policy.is_overdue(call.waited) { Verdict::Overdue } else { waits };
                (verdict, Waiting::Asked(Destination::WHOLE))
            }
            (None, ..) => {
                self.forget(record, (attempt.map(|it| it.destination), call.id), now);
                (Verdict::Counts, Waiting::Retry)
            }
        }
    }

    /// Weighs the evidence about a failure that an outage could have caused. Unless a circuit is open, it counts as follows.
    ///
    /// | Error | Without a breaker | With one |
    /// | --- | --- | --- |
    /// | plain | always | with evidence, or as a first failure |
    /// | unavailable | never | never |
    /// | unavailable `unless_target_works` | with evidence | with evidence |
    fn weigh(&mut self, attempt: Attempt, failure: &Failure<'_>, now: Duration) -> Verdict {
        let Failure { call, fault, is_refutable, .. } = *failure;
        let is_disputed = if fault.unavailable { is_refutable } else { self.settings.is_some() };
        let finding = if is_disputed { self.evidence.finding(attempt) } else { Finding::Unknown };
        let may_open = finding == Finding::Unknown && !failure.has_company;
        let (is_open, stops_calls) = self.feed_circuit(attempt.destination, failure, may_open, now);
        let is_overdue = call.policy.is_overdue(call.waited);
        // A first failure has no evidence yet. It counts if it leaves a retry, so that a bad record gets no extra call.
        let is_first = attempt.failures == 0 && call.policy.delay(1, fault, failure.jitter_sample).is_some();
        let is_presumed = !fault.unavailable && (!is_disputed || is_first || self.assumes_evidence);
        let counts = !is_open && (finding == Finding::Healthy || is_presumed);
        let uncounted = match is_disputed || self.settings.is_some() {
            true => self.evidence.failed(attempt, counts || is_overdue, now),
            false => {
                self.evidence.forget(attempt.record);
                0
            }
        };
        let asked = fault.retry_after.unwrap_or_default();
        let wait = match &self.settings {
            _ if counts => return Verdict::Counts,
            _ if is_overdue => return Verdict::Overdue,
            // Nothing else spaces the calls now. The first waits are short, because this failure may backdate the record.
            Some(settings) if is_open && !stops_calls => {
                let wait = doubled(settings.probe_interval, uncounted).min(EXHAUSTED_WAIT);
                up_to_limit(wait, asked.max(settings.probe_interval), call)
            }
            // The circuit spaces the calls, and needs due records as probes.
            Some(settings) if is_open && !fault.unavailable => {
                fault.retry_after.unwrap_or(settings.probe_interval)
            }
            Some(settings) if !fault.unavailable => {
                growing_wait(settings, attempt, failure, uncounted, finding)
            }
            _ => asked,
        };
        Verdict::Waits(wait.max(listed_wait(attempt, failure).unwrap_or_default()))
    }

    /// Returns whether the circuit of the failure's destination is open, and whether it stops the calls.
    fn feed_circuit(
        &mut self,
        destination: Destination,
        failure: &Failure<'_>,
        may_open: bool,
        now: Duration,
    ) -> (bool, bool) {
        let has_room = self.named.len() < MOST_CIRCUITS || self.named.contains_key(&destination);
        let circuit = match &self.settings {
            _ if destination == Destination::WHOLE => self.whole.as_mut(),
            Some(settings) if has_room => Some(
                self.named
                    .entry(destination)
                    .or_insert_with(|| (Circuit::new(settings.clone()), String::new())),
            ),
            _ => None,
        };
        let Some((circuit, last_error)) = circuit else { return (false, false) };
        failure.error.clone_into(last_error);
        circuit.failed(failure.call, may_open, now);
        if destination != Destination::WHOLE {
            self.alarming.extend(circuit.outage_since().map(|since| (since, destination)));
        }
        (circuit.is_open(), circuit.stops_calls())
    }

    /// Ends the circuits whose records no longer fail. `has_records`: whether one was waiting for a destination a moment ago.
    pub(crate) fn purge(&mut self, now: Duration, has_records: impl Fn(Destination) -> bool) {
        if now >= self.purged_at + PURGE_INTERVAL {
            self.purged_at = now;
            self.named
                .retain(|destination, (circuit, _)| !circuit.is_idle(now, || has_records(*destination)));
            // While it stops the calls, its searches for probes tell whether records are left.
            if let Some((circuit, _)) = &mut self.whole
                && circuit.is_open()
                && !circuit.stops_calls()
                && circuit.is_idle(now, || has_records(Destination::WHOLE))
            {
                circuit.close(false, now);
            }
            let outage_since = |destination| self.named.get(&destination)?.0.outage_since();
            self.alarming.retain(|(since, destination)| outage_since(*destination) == Some(*since));
        }
    }
}

/// Doubles up to `max_probe_interval`, from the delay if the failure had counted. Longer listed delays are left to
/// [`listed_wait`].
fn growing_wait(
    settings: &CircuitBreaker,
    attempt: Attempt,
    failure: &Failure<'_>,
    uncounted: u32,
    finding: Finding,
) -> Duration {
    let Failure { call, fault, jitter_sample, .. } = *failure;
    let mut usual = call
        .policy
        .backoff_after(attempt.failures.saturating_add(1), fault, jitter_sample)
        .unwrap_or_default();
    if !call.policy.delays.is_empty() {
        usual = usual.min(settings.max_probe_interval.max(fault.retry_after.unwrap_or_default()));
    }
    let wait = doubled(usual.max(settings.probe_interval), uncounted);
    // No circuit stops the calls to a target that serves some. If these records are bad, they must not crowd out the others.
    let longest = if finding == Finding::Doubtful { call.waited / 10 } else { Duration::ZERO };
    up_to_limit(wait.min(longest.max(settings.max_probe_interval)), usual, call)
}

fn doubled(first: Duration, uncounted: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(uncounted.saturating_sub(1)))
}

/// Fits a wait of at least `least` so that an attempt falls on the end of `max_unavailable`.
fn up_to_limit(wait: Duration, least: Duration, call: FailedCall<'_>) -> Duration {
    let left = call.policy.max_unavailable.saturating_sub(call.waited);
    least.max(if left < wait.max(least).saturating_add(least) { left } else { wait })
}

/// The delay that a listed schedule has reached by now, but at most a tenth of the time for which the record has been failing,
/// so that a short outage means a short delay.
fn listed_wait(attempt: Attempt, failure: &Failure<'_>) -> Option<Duration> {
    let Failure { call, fault, jitter_sample, .. } = *failure;
    let step = call
        .policy
        .listed_step(call.waited)
        .filter(|_| !call.is_pacing)?
        .max(attempt.failures.saturating_add(1));
    Some(call.policy.backoff_after(step, fault, jitter_sample)?.min(call.waited / 10))
}
