//! Tells an outage of a handler's target from a bad record: the evidence decides whether a failure counts, and the circuits
//! whether a call is made.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use super::{
    breaker::CircuitBreaker,
    circuit::{Circuit, FailedCall},
    evidence::{Attempt, Evidence},
    retry::Fault,
};
use crate::model::record::{Destination, RecordId};

/// The most named destinations of a handler that have a circuit at a time. The calls of others are not stopped.
const MOST_CIRCUITS: usize = 4_096;
/// The shortest time between two passes over those circuits.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// A failure that an outage could have caused.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure<'a> {
    pub(crate) attempt: Attempt,
    pub(crate) call: FailedCall<'a>,
    pub(crate) fault: Fault<'a>,
    pub(crate) error: &'a str,
    /// Whether the error says that the target is unavailable, unless its other calls are served.
    pub(crate) is_refutable: bool,
    /// Whether the same batch has delivered another record to the destination.
    pub(crate) has_company: bool,
    /// How long the record has waited for its target.
    pub(crate) waited: Duration,
    /// A number in `0..1`.
    pub(crate) roll: f64,
}

/// What a failure means for its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The retry policy applies.
    Counts,
    /// The record is tried again after this delay, and no attempt counts.
    Waits(Duration),
    /// The record has waited for `max_unavailable`, so the failure counts without evidence.
    Overdue,
}

/// A call that an open circuit does not let through.
pub(crate) struct Refusal {
    pub(crate) delay: Duration,
    pub(crate) last_error: String,
}

/// What one instance knows of one handler's target.
#[derive(Debug)]
pub(crate) struct Target {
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

impl Target {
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

    /// Whether a record may be sent to a named destination. `timeout` is the longest time of a call.
    pub(crate) fn admit(
        &mut self,
        (destination, id): (Destination, RecordId),
        timeout: Duration,
        now: Duration,
    ) -> Result<(), Refusal> {
        let Some((circuit, error)) = self.named.get_mut(&destination) else { return Ok(()) };
        circuit.admit(id, timeout, now).map_err(|delay| Refusal { delay, last_error: error.clone() })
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

    pub(crate) fn served(&mut self, destination: Destination, began: Duration, now: Duration) {
        self.evidence.served(destination, began, now);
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

    pub(crate) fn failed(&mut self, failure: Failure<'_>, now: Duration) -> Verdict {
        let Failure { attempt, call, fault, is_refutable, .. } = failure;
        let is_disputed = if fault.unavailable { is_refutable } else { self.settings.is_some() };
        let is_blamed = is_disputed && self.evidence.blames(attempt);
        let (is_open, open_for) = self.feed_circuit(&failure, !is_blamed && !failure.has_company, now);
        let is_overdue = failure.waited.max(open_for) >= call.policy.max_unavailable;
        // A first failure has no evidence yet. It counts if it leaves a retry, so that a bad record gets no extra call.
        let is_first = attempt.failures == 0 && call.policy.delay(1, fault, failure.roll).is_some();
        let is_presumed = !fault.unavailable && (!is_disputed || is_first || self.assumes_evidence);
        let counts = !is_open && (is_blamed || is_presumed);
        let uncounted = match is_disputed {
            true => self.evidence.failed(attempt, counts || is_overdue, now),
            false => {
                self.evidence.forget(attempt.record);
                0
            }
        };
        match &self.settings {
            _ if counts => Verdict::Counts,
            _ if is_overdue => Verdict::Overdue,
            Some(settings) if !fault.unavailable => Verdict::Waits(match is_open {
                // The circuit spaces the calls, and needs due records as probes.
                true => fault.retry_after.unwrap_or(settings.probe_interval),
                false => growing_wait(settings, &failure, uncounted),
            }),
            _ => Verdict::Waits(fault.retry_after.unwrap_or_default()),
        }
    }

    /// Returns whether the circuit of the failure's destination stops the calls, and for how long it has been open.
    fn feed_circuit(&mut self, failure: &Failure<'_>, may_open: bool, now: Duration) -> (bool, Duration) {
        let destination = failure.attempt.destination;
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
        let Some((circuit, last_error)) = circuit else { return (false, Duration::ZERO) };
        failure.error.clone_into(last_error);
        circuit.failed(failure.call, may_open, now);
        if destination != Destination::WHOLE {
            self.alarming.extend(circuit.outage_since().map(|since| (since, destination)));
        }
        (circuit.stops_calls(), circuit.open_for(now))
    }

    /// Drops the named circuits whose records no longer fail.
    pub(crate) fn purge(&mut self, now: Duration) {
        if now >= self.purged_at + PURGE_INTERVAL {
            self.purged_at = now;
            self.named.retain(|_, (circuit, _)| !circuit.is_idle(now));
            let outage_since = |destination| self.named.get(&destination)?.0.outage_since();
            self.alarming.retain(|(since, destination)| outage_since(*destination) == Some(*since));
        }
    }
}

/// Never less than the delay if the failure had counted. From there it doubles up to `max_probe_interval`.
fn growing_wait(settings: &CircuitBreaker, failure: &Failure<'_>, uncounted: u32) -> Duration {
    let Failure { attempt, call, fault, roll, .. } = *failure;
    let usual =
        call.policy.backoff_after(attempt.failures.saturating_add(1), fault, roll).unwrap_or_default();
    let doubled =
        usual.max(settings.probe_interval).saturating_mul(2_u32.saturating_pow(uncounted.saturating_sub(1)));
    usual.max(doubled.min(settings.max_probe_interval))
}
