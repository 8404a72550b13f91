//! Signals and samples as metrics. `docs/monitoring.md` lists them.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, UNIX_EPOCH},
};

use metrics::{Counter, Histogram, counter, gauge, histogram};

use super::{AlarmKind, Observer, Signal, StallCause, alarms::Assessment, backlog::Census};
use crate::{
    model::name::Name,
    partition::{Partition, PartitionSet},
};

/// Histogram buckets in seconds. Without buckets, the Prometheus exporter renders summaries.
pub const BUCKETS: &[f64] = &[
    0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3_600.0,
    14_400.0, 43_200.0, 86_400.0,
];

const COUNTERS: [&str; 5] = [
    "keylane_heartbeats_total",
    "keylane_evictions_total",
    "keylane_rejoins_total",
    "keylane_lease_expirations_total",
    "keylane_database_errors_total",
];

/// Registered once, so that a call looks nothing up.
pub(super) struct HandlerMetrics {
    attempts: Vec<Counter>,
    duration: Histogram,
    delay: Histogram,
}

impl HandlerMetrics {
    pub(super) fn new(outbox: &str, handler: &str, outcomes: &[&str]) -> Self {
        let labels = [("outbox", outbox.to_owned()), ("handler", handler.to_owned())];
        let with = |outcome: &str| [&labels[..], &[("outcome", outcome.to_owned())]].concat();
        Self {
            attempts: outcomes
                .iter()
                .map(|outcome| counter!("keylane_attempts_total", &with(outcome)))
                .collect(),
            duration: histogram!("keylane_handler_duration_seconds", &labels),
            delay: histogram!("keylane_delivery_delay_seconds", &labels),
        }
    }

    pub(super) fn called(&self, took: Duration) {
        self.duration.record(took);
    }

    pub(super) fn delivered(&self, delay: Duration) {
        self.delay.record(delay);
    }

    pub(super) fn ended(&self, outcome: usize) {
        if let Some(counter) = self.attempts.get(outcome) {
            counter.increment(1);
        }
    }
}

/// The observer that counts the signals of the outbox with this label.
pub(crate) fn observer(outbox: String) -> Option<Arc<dyn Observer>> {
    Some(Arc::new(SignalCounter(Mutex::new(outbox))))
}

struct SignalCounter(Mutex<String>);

impl SignalCounter {
    fn label(&self) -> String {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// This alarm outlasts the session and its samples.
    fn follow_ejection(&self, signal: &Signal) {
        let alarm = AlarmKind::Ejected.as_str();
        let active = || gauge!("keylane_alarm_active", "outbox" => self.label(), "alarm" => alarm);
        match signal {
            Signal::Joined { .. } => active().increment(0),
            Signal::Ejected { .. } => active().set(1),
            Signal::AlarmCleared { kind: AlarmKind::Ejected } => active().set(0),
            _ => {}
        }
    }
}

impl Observer for SignalCounter {
    fn on(&self, signal: &Signal) {
        self.follow_ejection(signal);
        let [heartbeats, evictions, rejoins, expirations, errors] = COUNTERS;
        let name = match signal {
            Signal::BeatAnswered => heartbeats,
            Signal::PeerEvicted { .. } => evictions,
            Signal::Evicted { .. } | Signal::ServerChanged { .. } => rejoins,
            Signal::LeaseLapsed => expirations,
            Signal::StoreFailed { .. } => errors,
            _ => return,
        };
        counter!(name, "outbox" => self.label()).increment(1);
    }

    fn relabel(&self, label: &str) {
        label.clone_into(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

/// The gauges of the last sample. The facade cannot remove a gauge, so one without a current value is NaN.
pub(crate) struct Gauges {
    outbox: String,
    current: BTreeSet<Series>,
    outdated: BTreeSet<Series>,
}

type Series = (&'static str, Vec<(&'static str, String)>);

impl Gauges {
    pub(crate) fn new(outbox: String) -> Self {
        super::help::describe();
        // `increase()` misses the first event of a counter that did not exist before.
        COUNTERS.into_iter().for_each(|name| counter!(name, "outbox" => outbox.clone()).increment(0));
        Self { outbox, current: BTreeSet::new(), outdated: BTreeSet::new() }
    }

    pub(crate) fn backlog(&mut self, census: &Census, assessment: &Assessment) {
        for (status, count) in census.total.counts() {
            self.set("keylane_backlog_records", &[("status", status)], count.value as f64);
            self.set("keylane_backlog_capped", &[("status", status)], count.capped.into());
        }
        let oldest = census.total.oldest_ready.unwrap_or_default();
        self.set("keylane_oldest_ready_age_seconds", &[], oldest.as_secs_f64());
        // Retrying lanes can fill the whole sample, and blocked ones may lie beyond it.
        if census.blocked_keys.value > 0 || !census.blocked_keys.capped {
            self.set("keylane_blocked_keys", &[], census.blocked_keys.value as f64);
        }
        self.set("keylane_dead_letters", &[], census.dead_letters.value as f64);
        for (alarm, raised) in assessment.thresholds {
            self.set("keylane_alarm_active", &[("alarm", alarm.kind.as_str())], raised.into());
            self.set("keylane_alarm_threshold", &[("alarm", alarm.kind.as_str())], alarm.threshold as f64);
        }
        for stall in &assessment.stalls {
            let since = stall.since.duration_since(UNIX_EPOCH).unwrap_or_default();
            let labels = [("handler", stall.handler.as_str()), ("cause", stall.cause.as_str())];
            self.set("keylane_stalled_since_seconds", &labels, since.as_secs_f64());
        }
    }

    pub(crate) fn handler(&mut self, id: &Name, paused: bool, census: &Census, assessment: &Assessment) {
        let labels = [("handler", id.as_str())];
        self.set("keylane_handler_paused", &labels, paused.into());
        let waits =
            census.undelivered.values().filter(|stall| stall.handler == *id).map(|stall| stall.lasted);
        self.set(
            "keylane_oldest_undelivered_age_seconds",
            &labels,
            waits.max().unwrap_or_default().as_secs_f64(),
        );
        let is_open =
            assessment.stalls.iter().any(|of| of.handler == *id && of.cause == StallCause::CircuitOpen);
        self.set("keylane_circuit_open", &labels, is_open.into());
    }

    pub(crate) fn partitions(&mut self, census: &Census, owned: PartitionSet, unowned: PartitionSet) {
        self.set("keylane_owned_partitions", &[], owned.len() as f64);
        self.set("keylane_unowned_partitions", &[], unowned.len() as f64);
        let lag = |partition: Partition| census.lags.get(&partition).map_or(0.0, |lag| lag.as_secs_f64());
        for partition in owned.union(unowned).iter() {
            let number = partition.number().to_string();
            self.set("keylane_partition_lag_seconds", &[("partition", &number)], lag(partition));
        }
    }

    /// Ends a sample, and withdraws every gauge that it has not set.
    pub(crate) fn finish(&mut self) {
        self.outdated
            .difference(&self.current)
            .for_each(|(name, labels)| gauge!(*name, labels).set(f64::NAN));
        self.outdated = std::mem::take(&mut self.current);
    }

    fn set(&mut self, name: &'static str, labels: &[(&'static str, &str)], value: f64) {
        let mut all = vec![("outbox", self.outbox.clone())];
        all.extend(labels.iter().map(|(label, value)| (*label, (*value).to_owned())));
        gauge!(name, &all).set(value);
        self.current.insert((name, all));
    }
}

impl Drop for Gauges {
    fn drop(&mut self) {
        self.finish();
    }
}
