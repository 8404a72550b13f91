//! What the subsystems report about this instance, for its health checks and metrics. No retry decision depends on it.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    model::name::Name,
    partition::PartitionSet,
    telemetry::{Alarm, Signal, Stall, meter::Meters, report::Absent},
};

/// The signs of health of one session. The subsystems write them, [`Running::health`](crate::Running::health)
/// reads them.
#[derive(Default)]
pub(crate) struct InstanceStatus {
    listen_state: ListenState,
    signs: Mutex<Signs>,
}

#[derive(Default)]
struct Signs {
    /// The begin of the settle under way. Set by `settle_begins`, cleared by `settle_ends`.
    settles_since: Option<Instant>,
    /// The partitions without a live owner in the last view. Set by `set_unowned`.
    unowned: PartitionSet,
    /// The partitions without a live owner in the view before it. Set by `set_unowned`.
    unowned_before: PartitionSet,
    /// Since when the database has refused outcomes. Written by `set_refused`.
    refused_since: Option<Instant>,
    /// The settings that break a guarantee, as of the last audit.
    misconfigured: Vec<String>,
    /// The handlers whose records have been unroutable for too long, as of the last audit.
    unroutable: Vec<(Name, Duration)>,
    /// The partitions in which an audit has released lanes. Taken by the dispatcher.
    released: PartitionSet,
    /// The exceeded thresholds, as of the last sample.
    alarms: Vec<Alarm>,
    /// The stalled handlers, as of the last sample.
    stalls: Vec<Stall>,
    meters: Meters,
    /// What the dispatcher has found absent.
    absent: Vec<Absent>,
}

impl InstanceStatus {
    /// Whether this process listens to notifications of commits.
    pub(crate) fn listen_state(&self) -> &ListenState {
        &self.listen_state
    }

    pub(crate) fn set_absent(&self, absent: Vec<Absent>) {
        self.signs().absent = absent;
    }

    pub(crate) fn absent(&self) -> Vec<Absent> {
        self.signs().absent.clone()
    }

    pub(crate) fn settle_begins(&self) {
        self.signs().settles_since = Some(Instant::now());
    }

    pub(super) fn settle_ends(&self) {
        self.signs().settles_since = None;
    }

    /// Sets the partitions without a live owner, from a new view.
    pub(crate) fn set_unowned(&self, unowned: PartitionSet) {
        let mut signs = self.signs();
        signs.unowned_before = std::mem::replace(&mut signs.unowned, unowned);
    }

    /// The time since the settle under way began, or `None` if there is none.
    pub(crate) fn settles_for(&self) -> Option<Duration> {
        self.signs().settles_since.map(|since| since.elapsed())
    }

    /// The partitions without a live owner in two consecutive views. In a handover, a partition is unowned in
    /// at most one.
    pub(crate) fn unowned(&self) -> PartitionSet {
        let signs = self.signs();
        signs.unowned.iter().filter(|partition| signs.unowned_before.contains(*partition)).collect()
    }

    /// Sets whether any outcome that the database has refused is still not durable.
    pub(crate) fn set_refused(&self, any: bool) {
        let mut signs = self.signs();
        signs.refused_since = any.then(|| signs.refused_since.unwrap_or_else(Instant::now));
    }

    pub(crate) fn refused_for(&self) -> Option<Duration> {
        self.signs().refused_since.map(|since| since.elapsed())
    }

    pub(crate) fn set_misconfigured(&self, problems: Vec<String>) {
        self.signs().misconfigured = problems;
    }

    pub(crate) fn misconfigured(&self) -> Vec<String> {
        self.signs().misconfigured.clone()
    }

    pub(crate) fn set_unroutable(&self, handlers: Vec<(Name, Duration)>) {
        self.signs().unroutable = handlers;
    }

    pub(crate) fn unroutable(&self) -> Vec<(Name, Duration)> {
        self.signs().unroutable.clone()
    }

    pub(crate) fn set_released(&self, partitions: PartitionSet) {
        self.signs().released = partitions;
    }

    pub(crate) fn take_released(&self) -> PartitionSet {
        std::mem::take(&mut self.signs().released)
    }

    pub(crate) fn set_alarms(&self, alarms: Vec<Alarm>) {
        self.signs().alarms = alarms;
    }

    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        self.signs().alarms.clone()
    }

    /// Returns the stalls of the previous sample.
    pub(crate) fn replace_stalls(&self, stalls: Vec<Stall>) -> Vec<Stall> {
        std::mem::replace(&mut self.signs().stalls, stalls)
    }

    pub(crate) fn stalls(&self) -> Vec<Stall> {
        self.signs().stalls.clone()
    }

    /// Forgets the stalls and alarms, and returns their ends.
    pub(super) fn end_alarms(&self) -> Vec<Signal> {
        let mut signs = self.signs();
        let stalled = BTreeSet::from_iter(signs.stalls.drain(..).map(|stall| stall.handler));
        let mut signals = Vec::from_iter(stalled.into_iter().map(|handler| Signal::StallEnded { handler }));
        signals.extend(signs.alarms.drain(..).map(|alarm| Signal::AlarmCleared { kind: alarm.kind }));
        signals
    }

    pub(crate) fn set_meters(&self, meters: Meters) {
        self.signs().meters = meters;
    }

    pub(crate) fn meters(&self) -> Meters {
        self.signs().meters.clone()
    }

    fn signs(&self) -> MutexGuard<'_, Signs> {
        self.signs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether this process listens to notifications of commits.
#[derive(Clone, Default)]
pub(crate) struct ListenState(Arc<Flags>);

#[derive(Default)]
struct Flags {
    listening: AtomicBool,
    /// Whether a try to listen has failed, and none has succeeded since. Set by `set`.
    absent: AtomicBool,
}

impl ListenState {
    pub(crate) fn is_listening(&self) -> bool {
        self.0.listening.load(Relaxed)
    }

    /// Whether a try to listen has failed, and none has succeeded since.
    pub(crate) fn is_absent(&self) -> bool {
        self.0.absent.load(Relaxed)
    }

    pub(crate) fn set(&self, listens: bool) {
        self.0.listening.store(listens, Relaxed);
        self.0.absent.store(!listens, Relaxed);
    }
}
