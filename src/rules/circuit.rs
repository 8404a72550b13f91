//! The circuit of one handler: when it opens, when and where it probes, and how it ramps up after it has closed.

use std::{
    collections::{HashSet, VecDeque},
    time::Duration,
};

use super::{
    breaker::{CircuitBreaker, MOST_KEYS},
    retry::RetryPolicy,
};
use crate::model::record::RecordId;

/// The places in the backlog from which probes are taken in turn, so that no part of it can hold the circuit open.
const PLACES: [Place; 3] = [Place::Newest, Place::Front, Place::Random];
/// How many probed records are remembered, so that they are not probed again while there are others.
const REMEMBERED_PROBES: usize = 64;
/// The longest pause after a probe that ended without a call, or with an error that says nothing about the target.
const INCONCLUSIVE_PAUSE: Duration = Duration::from_millis(100);
/// The factor by which a false alarm raises the number of keys that open the circuit, and for how long.
const FALSE_ALARM_FACTOR: usize = 4;
const FALSE_ALARM_MEMORY: Duration = Duration::from_secs(60);
/// The shortest time between two steps of a ramp.
const RAMP_STEP: Duration = Duration::from_millis(20);

/// Where in a handler's backlog a probe is taken from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Newest,
    /// The front of a random partition.
    Front,
    Random,
}

/// What a failed call means for its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The circuit is closed: the retry policy applies.
    Counts,
    /// This failure has opened the circuit. The attempt does not count.
    Opens,
    /// The circuit is open. The attempt does not count.
    Spared,
    /// The outage has outlasted `max_unavailable`: every failure counts.
    Exhausted,
}

/// The circuit of one handler in one instance.
#[derive(Debug)]
pub(crate) struct Circuit {
    settings: CircuitBreaker,
    max_unavailable: Duration,
    /// The longest time until a failed record is tried again.
    max_delay: Duration,
    /// The number of keys that opens the circuit: that of the settings, or more after false alarms.
    threshold: usize,
    /// The index in `PLACES` of the next probe. It outlives an outage: what has succeeded is tried first again.
    turn: usize,
    state: State,
}

#[derive(Debug)]
enum State {
    Closed {
        /// The hashes of the keys that have failed since the last success.
        failed: HashSet<u64>,
        /// When the last outage ended.
        at: Option<Duration>,
        ramps: bool,
    },
    Open(Open),
    /// Calls are made and counted as without a breaker, until one succeeds.
    Exhausted {
        since: Duration,
        last_failure: Duration,
    },
}

#[derive(Debug)]
struct Open {
    since: Duration,
    failed_probes: u32,
    probe: Probe,
    /// When there last was a record to probe.
    last_found: Duration,
    probed: VecDeque<RecordId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Due(Duration),
    Sought,
    Found(RecordId),
}

impl Circuit {
    pub(crate) fn new(settings: CircuitBreaker, retry: &RetryPolicy) -> Self {
        Self {
            threshold: settings.keys,
            settings,
            max_unavailable: retry.max_unavailable,
            max_delay: retry.max_delay,
            turn: 0,
            state: State::Closed { failed: HashSet::new(), at: None, ramps: false },
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self.state, State::Open(_))
    }

    /// Whether a success would change nothing.
    pub(crate) fn is_clean(&self) -> bool {
        matches!(&self.state, State::Closed { failed, .. } if failed.is_empty())
    }

    /// Whether the passing of time changes nothing.
    pub(crate) fn is_at_rest(&self) -> bool {
        matches!(self.state, State::Closed { ramps: false, .. })
    }

    /// When the current outage began.
    pub(crate) fn outage_since(&self) -> Option<Duration> {
        match self.state {
            State::Closed { .. } => None,
            State::Open(Open { since, .. }) | State::Exhausted { since, .. } => Some(since),
        }
    }

    /// The only record that may be called while the circuit is open.
    pub(crate) fn probe(&self) -> Option<RecordId> {
        match self.state {
            State::Open(Open { probe: Probe::Found(id), .. }) => Some(id),
            _ => None,
        }
    }

    /// A call has failed with an error that an outage could cause. `key` is a hash of the record's key.
    pub(crate) fn failed(
        &mut self,
        (id, key): (RecordId, u64),
        retry_after: Option<Duration>,
        now: Duration,
    ) -> Verdict {
        let next_probe = |failed_probes| now + interval(&self.settings, failed_probes, retry_after);
        match &mut self.state {
            State::Closed { .. } if self.max_unavailable.is_zero() => Verdict::Counts,
            State::Closed { failed, at, .. } => {
                if failed.is_empty() && at.is_none_or(|at| now.saturating_sub(at) >= FALSE_ALARM_MEMORY) {
                    self.threshold = self.settings.keys;
                }
                failed.insert(key);
                if failed.len() < self.threshold {
                    return Verdict::Counts;
                }
                let (probe, probed) = (Probe::Due(next_probe(0)), VecDeque::from([id]));
                self.state =
                    State::Open(Open { since: now, failed_probes: 0, probe, last_found: now, probed });
                Verdict::Opens
            }
            State::Open(open) => {
                if open.probe == Probe::Found(id) {
                    open.failed_probes = open.failed_probes.saturating_add(1);
                    (open.probe, open.last_found) = (Probe::Due(next_probe(open.failed_probes)), now);
                    self.turn = (self.turn + 1) % PLACES.len();
                }
                Verdict::Spared
            }
            State::Exhausted { last_failure, .. } => {
                *last_failure = now;
                Verdict::Exhausted
            }
        }
    }

    /// A call has succeeded, which ends an outage.
    pub(crate) fn succeeded(&mut self, id: RecordId, now: Duration) {
        let ramps = match &mut self.state {
            State::Closed { failed, .. } => return *failed = HashSet::new(),
            State::Open(open) => {
                // A success within the first round of probes shows that only some keys fail. Unless the circuit
                // lets more of them through each time, they never use up their retries and keep opening it.
                self.threshold = match (open.failed_probes as usize) < PLACES.len() {
                    true => self.threshold.saturating_mul(FALSE_ALARM_FACTOR).min(MOST_KEYS),
                    false => self.settings.keys,
                };
                // Any other call began before the circuit opened, so the target has been under load all along.
                open.probe == Probe::Found(id)
            }
            State::Exhausted { .. } => false,
        };
        self.close(ramps, now);
    }

    fn close(&mut self, ramps: bool, now: Duration) {
        self.state = State::Closed { failed: HashSet::new(), at: Some(now), ramps };
    }

    /// If a probe is due, returns where to look for one and the records to avoid. [`Circuit::found`] must follow.
    pub(crate) fn seek(&mut self, now: Duration) -> Option<(Place, Vec<RecordId>)> {
        let State::Open(open) = &mut self.state else { return None };
        matches!(open.probe, Probe::Due(at) if at <= now).then(|| {
            open.probe = Probe::Sought;
            (PLACES[self.turn], open.probed.iter().copied().collect())
        })
    }

    /// Takes the result of the search for a probe.
    pub(crate) fn found(&mut self, id: Option<RecordId>, now: Duration) {
        let State::Open(open @ Open { probe: Probe::Sought, .. }) = &mut self.state else { return };
        match id {
            Some(id) => {
                open.probed.truncate(REMEMBERED_PROBES - 1);
                open.probed.push_front(id);
                (open.probe, open.last_found) = (Probe::Found(id), now);
            }
            // Every record has had its turn.
            None if !open.probed.is_empty() => {
                open.probed.clear();
                open.probe = Probe::Due(now);
            }
            // The records were discarded or belong to another instance now, so nothing would ever close the circuit.
            None if now.saturating_sub(open.last_found) >= self.settings.max_probe_interval * 2 => {
                self.close(true, now);
            }
            None => open.probe = Probe::Due(now + self.settings.probe_interval),
        }
    }

    /// The search for a probe has failed, or the probe has ended without showing the state of the target.
    pub(crate) fn inconclusive(&mut self, now: Duration) {
        if let State::Open(open) = &mut self.state {
            open.probe = Probe::Due(now + INCONCLUSIVE_PAUSE.min(self.settings.probe_interval));
            self.turn = (self.turn + 1) % PLACES.len();
        }
    }

    /// Makes the changes that only depend on time. Returns when the next one, or the next probe, is due.
    pub(crate) fn advance(&mut self, now: Duration) -> Option<Duration> {
        match &mut self.state {
            State::Closed { at: Some(at), ramps: ramps @ true, .. } => {
                *ramps = now < *at + self.settings.ramp_up;
                ramps.then(|| now + RAMP_STEP.max(self.settings.ramp_up / 256))
            }
            State::Closed { .. } => None,
            State::Open(Open { since, probe, .. }) => {
                let (since, end) = (*since, since.saturating_add(self.max_unavailable));
                if now < end {
                    return Some(if let Probe::Due(at) = *probe { at.min(end) } else { end });
                }
                self.state = State::Exhausted { since, last_failure: now };
                self.advance(now)
            }
            State::Exhausted { last_failure, .. } => {
                // By then every record that is still retried would have failed again.
                let end = *last_failure + (self.max_delay + self.settings.max_probe_interval) * 2;
                if now >= end {
                    self.close(false, now);
                }
                (now < end).then_some(end)
            }
        }
    }

    /// Whether [`Circuit::seek`] would return something.
    pub(crate) fn wants_probe(&self, now: Duration) -> bool {
        matches!(self.state, State::Open(Open { probe: Probe::Due(at), .. }) if at <= now)
    }

    /// The most concurrent calls during a ramp, which ends at `full`.
    pub(crate) fn ramp_limit(&self, full: usize, now: Duration) -> Option<usize> {
        let State::Closed { at: Some(at), ramps: true, .. } = self.state else { return None };
        let (passed, whole) = (now.saturating_sub(at), self.settings.ramp_up);
        (passed < whole)
            .then(|| 1 + (full.saturating_sub(1) as f64 * passed.div_duration_f64(whole)) as usize)
    }
}

/// The time until the next probe. A delay that the target asked for may concern one record only, so it is capped too.
fn interval(settings: &CircuitBreaker, failed_probes: u32, retry_after: Option<Duration>) -> Duration {
    let doubled = settings.probe_interval.saturating_mul(2_u32.saturating_pow(failed_probes));
    doubled.max(retry_after.unwrap_or_default()).min(settings.max_probe_interval)
}

#[cfg(test)]
mod tests;
