//! Holds back the lanes of a handler while its circuit is open or ramps up, and briefly after its inbox has failed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use keylane::inner::Breaker;
use tokio::time::Instant;

/// Keeps thousands of keys from asking an unavailable inbox at once.
const PAUSE: Duration = Duration::from_millis(250);

/// Lanes are known by the number of their first message.
pub(super) struct Gate<L> {
    pub(super) breaker: Arc<Breaker>,
    /// The runs in flight.
    pub(super) running: usize,
    /// When the next review is due.
    pub(super) due: Option<Instant>,
    parked: BTreeMap<i64, L>,
    probes: BTreeMap<i64, L>,
    limit: Option<usize>,
    paused_until: Option<Instant>,
}

impl<L: Clone> Gate<L> {
    pub(super) fn new(breaker: Arc<Breaker>) -> Self {
        let (parked, probes) = Default::default();
        Self { breaker, running: 0, due: None, parked, probes, limit: None, paused_until: None }
    }

    /// How many messages a run that begins with this lane may take. If none, the lane is parked.
    pub(super) fn admit(&mut self, number: i64, lane: &L) -> usize {
        if self.probes.contains_key(&number) {
            return 1;
        }
        if self.limit.is_some_and(|limit| self.running >= limit) {
            self.parked.insert(number, lane.clone());
            return 0;
        }
        usize::MAX
    }

    /// The run of this message has ended.
    pub(super) fn ended(&mut self, number: i64) {
        self.probes.remove(&number);
    }

    pub(super) fn pause(&mut self) {
        self.paused_until.get_or_insert_with(|| Instant::now() + PAUSE);
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&L) -> bool) {
        self.parked.retain(|_, lane| keeps(lane));
        self.probes.retain(|_, lane| keeps(lane));
    }

    /// Returns the lanes that may run now. `full` is the consumer's concurrency.
    pub(super) fn review(&mut self, full: usize) -> Vec<L> {
        let admission = self.breaker.admission(&self.parked, |id| self.probes.contains_key(&id), full);
        self.paused_until.take_if(|until| *until <= Instant::now());
        self.limit = self.paused_until.map(|_| 0).or(admission.limit);
        self.due = self.paused_until.into_iter().chain(admission.until).min();
        let probe = admission.probe.and_then(|id| self.parked.remove_entry(&id));
        self.probes.extend(probe.clone());
        let room = self.limit.map_or(usize::MAX, |limit| limit.saturating_sub(self.running));
        let released = std::iter::from_fn(|| self.parked.pop_first()).take(room);
        probe.into_iter().chain(released).map(|(_, lane)| lane).collect()
    }
}
