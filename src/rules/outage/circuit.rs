//! The circuit of one destination: when it stops the calls, which records probe, and how it ramps up after it has closed.
//! While it is open, no failure counts until `max_unavailable`. Otherwise the [evidence](super::evidence) decides that.

mod arrivals;

use std::{
    collections::{HashSet, VecDeque},
    time::Duration,
};

use self::arrivals::{Arrivals, REMEMBERED_PROBES};
use super::settings::CircuitBreaker;
use crate::{
    model::record::RecordId,
    rules::retry::{LONGEST, RetryPolicy},
};

/// The places in the backlog from which probes are taken in turn, so that no part of it can hold the circuit open.
const PLACES: [Place; 3] = [Place::Newest, Place::Front, Place::Random];
/// The most new records that are tried per `probe_interval`.
const ARRIVALS_PER_INTERVAL: u32 = 10;
/// The shortest time between two steps of a ramp.
const RAMP_STEP: Duration = Duration::from_millis(20);
/// For how long a circuit must have met no record before it may be taken for abandoned.
const QUIET: Duration = Duration::from_secs(20);
/// The longest wait of a record while an open circuit lets all calls through.
pub(crate) const EXHAUSTED_WAIT: Duration = Duration::from_secs(60);

/// Where in a handler's backlog a probe is taken from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Newest,
    /// The front of a random partition.
    Front,
    Random,
    /// The newest record, if its id is above this one.
    After(RecordId),
}

/// A call that has failed with an error that an outage could cause.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailedCall<'a> {
    pub(crate) id: RecordId,
    /// A hash of the record's key.
    pub(crate) key: u64,
    pub(crate) retry_after: Option<Duration>,
    /// Whether the target has asked for that delay.
    pub(crate) is_pacing: bool,
    pub(crate) policy: &'a RetryPolicy,
    /// For how long the record has been failing.
    pub(crate) waited: Duration,
}

/// The circuit of one destination in one instance.
#[derive(Debug)]
pub(crate) struct Circuit {
    settings: CircuitBreaker,
    /// The index in `PLACES` of the next probe. It outlives an outage: what has succeeded is tried first again.
    turn: usize,
    /// By then every record that is still retried would have failed again.
    idle_at: Duration,
    /// When a record last failed or was refused.
    met_at: Duration,
    state: State,
}

#[derive(Debug)]
enum State {
    Closed {
        /// The hashes of the keys that have failed since the last success.
        failed: HashSet<u64>,
        /// When it last closed.
        at: Option<Duration>,
        ramps: bool,
    },
    Open(Open),
}

#[derive(Debug)]
struct Open {
    since: Duration,
    /// The longest `max_unavailable` of the failures.
    limit: Duration,
    /// When the next record is known to reach its `max_unavailable`.
    deadline: Duration,
    /// Overdue records must be called to end, and a fetch cannot single them out. So all calls are made while some are left.
    is_exhausted: bool,
    exhausted_until: Duration,
    /// From then on a failure shows an outage, as opposed to a delay that the errors have announced.
    alarm_at: Duration,
    is_outage: bool,
    /// The probe that follows the growing intervals.
    scheduled: Probe,
    failed_probes: u32,
    /// The probe by a new record, which may be sound although all that wait are not.
    arrival: Probe,
    arrivals: Arrivals,
    /// The probes in a row that have shown nothing about the target.
    inconclusive: u32,
    /// When there last was a record to probe.
    last_found: Duration,
    probed: VecDeque<RecordId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Due(Duration),
    Sought,
    Found { id: RecordId, at: Duration },
}

impl Probe {
    fn id(self) -> Option<RecordId> {
        if let Self::Found { id, .. } = self { Some(id) } else { None }
    }

    fn due(self) -> Option<Duration> {
        if let Self::Due(at) = self { Some(at) } else { None }
    }
}

impl Open {
    fn new(now: Duration, first_probe: Duration) -> Self {
        Self {
            since: now,
            limit: Duration::ZERO,
            deadline: Duration::MAX,
            is_exhausted: false,
            exhausted_until: Duration::ZERO,
            alarm_at: Duration::MAX,
            is_outage: false,
            scheduled: Probe::Due(first_probe),
            failed_probes: 0,
            arrival: Probe::Due(now),
            arrivals: Arrivals::default(),
            inconclusive: 0,
            last_found: now,
            probed: VecDeque::new(),
        }
    }

    fn next_search(&self) -> Option<Duration> {
        let arrival = self.arrival.due().filter(|_| self.arrivals.are_expected);
        self.scheduled.due().into_iter().chain(arrival).min()
    }
}

impl Circuit {
    pub(crate) fn new(settings: CircuitBreaker) -> Self {
        let state = State::Closed { failed: HashSet::new(), at: None, ramps: false };
        Self { settings, turn: 0, idle_at: Duration::ZERO, met_at: Duration::ZERO, state }
    }

    /// Whether only probes may be called.
    pub(crate) fn stops_calls(&self) -> bool {
        matches!(self.state, State::Open(Open { is_exhausted: false, .. }))
    }

    /// Whether a success would change nothing.
    pub(crate) fn is_clean(&self) -> bool {
        matches!(&self.state, State::Closed { failed, .. } if failed.is_empty())
    }

    /// Whether the passing of time changes nothing.
    pub(crate) fn is_at_rest(&self) -> bool {
        matches!(self.state, State::Closed { ramps: false, .. })
    }

    /// Whether no record is left that fails. `has_records`: whether one was waiting in the table a moment ago.
    pub(crate) fn is_idle(&self, now: Duration, has_records: impl FnOnce() -> bool) -> bool {
        now >= self.idle_at || self.is_open() && now >= self.met_at + QUIET && !has_records()
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self.state, State::Open(_))
    }

    /// For how long it has held records back.
    pub(crate) fn held_for(&self, now: Duration) -> Duration {
        let State::Open(open) = &self.state else { return Duration::ZERO };
        now.saturating_sub(open.since)
    }

    /// When it opened, if that is worth an alarm.
    pub(crate) fn outage_since(&self) -> Option<Duration> {
        if let State::Open(Open { since, is_outage: true, .. }) = self.state { Some(since) } else { None }
    }

    /// The records that may be called although it stops the calls.
    pub(crate) fn probes(&self) -> impl Iterator<Item = RecordId> + use<> {
        let probes =
            if let State::Open(open) = &self.state { Some([open.scheduled, open.arrival]) } else { None };
        probes.into_iter().flatten().filter_map(Probe::id)
    }

    /// Opens the circuit if this is the last of `keys` distinct keys to fail without a success in between. It stays closed if
    /// `max_unavailable` is zero, or if it has closed within `probe_interval` and the target has not asked for a delay.
    ///
    /// `may_open` is false if the evidence, or another record of the same batch, has already shown the state of the target.
    pub(crate) fn failed(&mut self, call: FailedCall<'_>, may_open: bool, now: Duration) {
        let Self { settings, state, .. } = self;
        self.idle_at = now + (call.policy.max_delay + settings.max_probe_interval) * 2;
        self.met_at = now;
        if let State::Closed { failed, at, .. } = state {
            if !may_open || call.policy.max_unavailable.is_zero() {
                return;
            }
            if failed.len() < settings.keys {
                failed.insert(call.key);
            }
            // Otherwise each success would let only ten of many bad records through, and the sound ones behind them wait.
            let has_just_closed = !call.is_pacing && at.is_some_and(|at| now < at + settings.probe_interval);
            if failed.len() < settings.keys || has_just_closed {
                return;
            }
            *state = State::Open(Open::new(now, now + interval(settings, 0, call.retry_after)));
        }
        let State::Open(open) = state else { return };
        let announced = if call.is_pacing { Some(call.policy.unavailable_alarm) } else { call.retry_after };
        open.alarm_at = open
            .alarm_at
            .min(now.saturating_add(announced.unwrap_or_default().min(call.policy.unavailable_alarm)));
        open.is_outage |= now >= open.alarm_at;
        open.limit = open.limit.max(call.policy.max_unavailable);
        open.deadline =
            open.deadline.min(now.saturating_add(call.policy.max_unavailable.saturating_sub(call.waited)));
        open.last_found = now;
        open.arrivals.seen(call.id);
        if open.scheduled.id() == Some(call.id) {
            (open.failed_probes, open.inconclusive) = (open.failed_probes.saturating_add(1), 0);
            open.scheduled = Probe::Due(now + interval(settings, open.failed_probes, call.retry_after));
            self.turn = (self.turn + 1) % PLACES.len();
        }
        if open.arrival.id() == Some(call.id) {
            (open.arrival, open.inconclusive) = (Probe::Due(now + spacing(settings)), 0);
            open.arrivals.failed(call.id);
        }
    }

    /// A call that began before the circuit opened does not close it: a target that shuts down finishes those.
    pub(crate) fn succeeded(&mut self, began: Duration, now: Duration) {
        match &mut self.state {
            State::Closed { failed, .. } => failed.clear(),
            State::Open(open) if began >= open.since => {
                let ramps = open.is_outage && open.failed_probes > 0 && !open.is_exhausted;
                self.close(ramps, now);
            }
            State::Open(_) => {}
        }
    }

    pub(crate) fn close(&mut self, ramps: bool, now: Duration) {
        self.state = State::Closed { failed: HashSet::new(), at: Some(now), ramps };
    }

    /// For a circuit that does not search for its probes: whether a record that comes by may be called. A probe without a
    /// result after `timeout` is lost. A record that has `waited` for `max_unavailable` is always called.
    ///
    /// # Errors
    /// How long the record is to wait.
    pub(crate) fn admit(
        &mut self,
        id: RecordId,
        (timeout, waited): (Duration, Duration),
        now: Duration,
    ) -> Result<(), Duration> {
        let State::Open(open) = &mut self.state else { return Ok(()) };
        self.met_at = now;
        let is_free = |probe: Probe| match probe {
            Probe::Due(at) => at <= now,
            Probe::Found { at, .. } => at + timeout <= now,
            Probe::Sought => false,
        };
        if waited >= open.limit || [open.scheduled, open.arrival].iter().any(|probe| probe.id() == Some(id)) {
            return Ok(());
        }
        if is_free(open.scheduled) {
            open.scheduled = Probe::Found { id, at: now };
        } else if open.arrivals.is_newest(id) && is_free(open.arrival) {
            open.arrival = Probe::Found { id, at: now };
        } else {
            open.arrivals.seen(id);
            return Err(
                interval(&self.settings, 0, Some(now.saturating_sub(open.since))).min(open.limit - waited)
            );
        }
        Ok(())
    }

    pub(crate) fn probe_now(&mut self, now: Duration) {
        if let State::Open(Open { scheduled: Probe::Due(at), .. }) = &mut self.state {
            *at = now;
        }
    }

    /// Records may have been committed since the last search for a new one.
    pub(crate) fn expect_arrivals(&mut self) {
        if let State::Open(open) = &mut self.state {
            open.arrivals.are_expected = true;
        }
    }

    /// Whether [`Circuit::seek`] would return something.
    pub(crate) fn wants_probe(&self, now: Duration) -> bool {
        self.probe_due_since(now).is_some()
    }

    /// Since when the probe that [`Circuit::seek`] would look for has been due.
    pub(crate) fn probe_due_since(&self, now: Duration) -> Option<Duration> {
        let State::Open(open) = &self.state else { return None };
        [open.scheduled.due(), open.next_search()]
            .into_iter()
            .flatten()
            .find(|at| *at <= now && !open.is_exhausted)
    }

    /// If a probe is due, returns where to look for one and the records to avoid. [`Circuit::found`] or
    /// [`Circuit::inconclusive`] must follow.
    pub(crate) fn seek(&mut self, now: Duration) -> Option<(Place, Vec<RecordId>)> {
        let (wants_probe, in_flight) = (self.wants_probe(now), self.probes());
        let (State::Open(open), true) = (&mut self.state, wants_probe) else { return None };
        if open.scheduled.due().is_some_and(|at| at <= now) {
            open.scheduled = Probe::Sought;
            return Some((PLACES[self.turn], open.probed.iter().copied().chain(in_flight).collect()));
        }
        open.arrival = Probe::Sought;
        let (after, tried) = open.arrivals.seek();
        Some((Place::After(after), tried.iter().copied().chain(in_flight).collect()))
    }

    /// The search for the scheduled probe has found a record that cannot be called. Chooses one of the `callable` ones, which are
    /// sorted, from the same place. Always the oldest would let old bad records hold the circuit open.
    pub(crate) fn substitute(&self, mut callable: Vec<RecordId>, jitter_sample: f64) -> Option<RecordId> {
        let State::Open(open @ Open { scheduled: Probe::Sought, .. }) = &self.state else { return None };
        if callable.iter().any(|id| !open.probed.contains(id)) {
            callable.retain(|id| !open.probed.contains(id));
        }
        let chosen = match PLACES[self.turn] {
            Place::Front => callable.first(),
            Place::Random => callable.get((jitter_sample * callable.len() as f64) as usize),
            Place::Newest | Place::After(_) => callable.last(),
        };
        chosen.copied()
    }

    /// Takes the result of the search for a probe.
    pub(crate) fn found(&mut self, id: Option<RecordId>, now: Duration) {
        let State::Open(open) = &mut self.state else { return };
        if open.arrival == Probe::Sought {
            if id.is_none() {
                open.arrivals.catch_up();
            }
            open.arrival =
                id.map_or(Probe::Due(now + spacing(&self.settings)), |id| Probe::Found { id, at: now });
            return;
        }
        match id {
            _ if open.scheduled != Probe::Sought => {}
            Some(id) => {
                open.probed.truncate(REMEMBERED_PROBES - 1);
                open.probed.push_front(id);
                (open.scheduled, open.last_found) = (Probe::Found { id, at: now }, now);
            }
            // Every record has had its turn.
            None if !open.probed.is_empty() => {
                open.probed.clear();
                open.scheduled = Probe::Due(now);
            }
            // The records were discarded or belong to another instance now, so nothing would ever close the circuit.
            None if now.saturating_sub(open.last_found) >= self.settings.max_probe_interval * 2 => {
                self.close(true, now);
            }
            None => open.scheduled = Probe::Due(now + self.settings.probe_interval),
        }
    }

    /// This probe has ended without showing the state of the target. `None`: the search has failed.
    pub(crate) fn inconclusive(&mut self, id: Option<RecordId>, now: Duration) {
        let State::Open(open) = &mut self.state else { return };
        let doubled = spacing(&self.settings).saturating_mul(2_u32.saturating_pow(open.inconclusive));
        let next = Probe::Due(now + doubled.min(self.settings.probe_interval));
        let is_meant = |probe: Probe| if id.is_some() { probe.id() == id } else { probe == Probe::Sought };
        open.inconclusive = open.inconclusive.saturating_add(1);
        if is_meant(open.scheduled) {
            // If the first records of all keys are avoided, searches find only those behind them, which cannot be called.
            if id.is_some() {
                open.probed.truncate(1);
            } else if now.saturating_sub(open.last_found) >= self.settings.max_probe_interval * 2 {
                // All others may wait behind another member of the group. Forgetting sooner, or all at once, would favor bad records.
                open.probed.pop_back();
            }
            open.scheduled = next;
            self.turn = (self.turn + 1) % PLACES.len();
        }
        if is_meant(open.arrival) {
            (open.arrival, open.arrivals.are_expected) = (next, true);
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
            State::Open(open) => {
                // A record that was overdue before the circuit is may just be bad, and says nothing about the others.
                let end = open.deadline.max(open.since.saturating_add(open.limit));
                if now >= end {
                    open.deadline = Duration::MAX;
                    open.exhausted_until = now + EXHAUSTED_WAIT + self.settings.max_probe_interval;
                }
                open.is_exhausted = now < open.exhausted_until;
                match open.is_exhausted {
                    true => Some(open.exhausted_until),
                    false => open.next_search().into_iter().chain((end < now + LONGEST).then_some(end)).min(),
                }
            }
        }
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

/// The shortest time between two probes by new records.
fn spacing(settings: &CircuitBreaker) -> Duration {
    settings.probe_interval / ARRIVALS_PER_INTERVAL
}

#[cfg(test)]
mod tests;
