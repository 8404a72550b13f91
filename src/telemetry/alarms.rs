//! Thresholds on the backlog. Logs, metrics, health and `Admin::overview` all use this one evaluation.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    backlog::{Backlog, Census},
    stalls::{Stall, StallCause, one_per_handler},
};
use crate::model::name::Name;

/// Counts stop here, unless a threshold is higher.
const CAP: u64 = 10_000;
const HIGHEST_THRESHOLD: u64 = 1_000_000;
pub(super) const LIST_RETRYING: &str = "list such records with `keylane failed list --state retrying`";

/// When the backlog raises an [`Alarm`]. Alarms never affect liveness or readiness.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct MonitoringConfig {
    /// More pending records raise an alarm. Those that wait for an account's rate count once they are due.
    /// Default 1000, at most 1,000,000.
    pub max_pending: u64,
    /// More retrying records raise an alarm. Default 100, at most 1,000,000.
    pub max_retrying: u64,
    /// More failed records and dead letters together raise an alarm, and so do more records that have used up their
    /// retries. Default 0, at most 1,000,000.
    pub max_failed: u64,
    /// A record that has been ready for longer raises an alarm. Default 1 min.
    #[serde(with = "crate::support::duration::max_ready_age")]
    pub max_ready_age: Duration,
    /// A record that has been unroutable or undecodable for longer raises an alarm. Default 5 min. Set it above the
    /// duration of a rolling deploy.
    #[serde(with = "crate::support::duration::max_unroutable_age")]
    pub max_unroutable_age: Duration,
    /// A retrying, throttled or held record that has been due for longer raises an alarm. Default 5 min.
    #[serde(with = "crate::support::duration::max_undelivered_age")]
    pub max_undelivered_age: Duration,
    /// How often each worker samples the backlog. Default 15 s. Slow samples are taken less often.
    #[serde(with = "crate::support::duration::sample_interval")]
    pub sample_interval: Duration,
    /// Tells the outboxes of one process apart: the label `outbox` of metrics, and a span around the workers' log
    /// lines. Default none: the label is the schema and table prefix. At most 128 letters, digits, `.`, `_` and `-`.
    pub name: Option<String>,
}

impl Default for MonitoringConfig {
    fn default() -> Self {
        Self {
            max_pending: 1_000,
            max_retrying: 100,
            max_failed: 0,
            max_ready_age: Duration::from_secs(60),
            max_unroutable_age: Duration::from_secs(300),
            max_undelivered_age: Duration::from_secs(300),
            sample_interval: Duration::from_secs(15),
            name: None,
        }
    }
}

/// What an alarm is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AlarmKind {
    /// `monitoring.max_pending` is exceeded.
    Pending,
    /// `monitoring.max_retrying` is exceeded.
    Retrying,
    /// `monitoring.max_failed` is exceeded.
    Failed,
    /// `monitoring.max_ready_age` is exceeded. Value and threshold are in seconds.
    OldestReady,
    /// `monitoring.max_unroutable_age` is exceeded. Value and threshold are in seconds.
    Unroutable,
    /// Records are ready, and no worker is alive. Only [`Admin::overview`](crate::admin::Admin::overview) raises it.
    NoWorkers,
    /// `monitoring.max_undelivered_age` is exceeded. Value and threshold are in seconds. A [`Stall`] has the details.
    Undelivered,
    /// Handlers have an open circuit or an unavailable target. The value is their number. A [`Stall`] has the details.
    Outage,
    /// Records wait for handlers or types that no live worker has. The value is the number of handlers. A [`Stall`] has
    /// the details.
    MissingHandler,
    /// Workers have [ejected themselves](field@crate::ClusterConfig::auto_eject), and have not delivered since. The value
    /// is their number. A worker raises it only for itself.
    Ejected,
    /// More than `monitoring.max_failed` records have used up the default retries, and are retried slowly.
    RetriesExhausted,
    /// The tick of a [periodic event](crate::OutboxBuilder::periodic) cannot be scheduled. The value is the number of such events.
    Periodic,
}

impl AlarmKind {
    /// The name in logs, metrics and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Retrying => "retrying",
            Self::Failed => "failed",
            Self::OldestReady => "oldest_ready",
            Self::Unroutable => "unroutable",
            Self::NoWorkers => "no_workers",
            Self::Undelivered => "undelivered",
            Self::Outage => "outage",
            Self::MissingHandler => "missing_handler",
            Self::Ejected => "ejected",
            Self::RetriesExhausted => "retries_exhausted",
            Self::Periodic => "periodic",
        }
    }

    /// Whether a [`Stall`] for each affected handler explains the alarm.
    pub const fn has_stalls(self) -> bool {
        matches!(self, Self::Undelivered | Self::Outage | Self::MissingHandler)
    }

    pub(crate) fn of(cause: StallCause) -> Self {
        match cause {
            StallCause::Throttled | StallCause::Blocked | StallCause::Retrying => Self::Undelivered,
            StallCause::Missing => Self::MissingHandler,
            StallCause::TargetUnavailable | StallCause::CircuitOpen => Self::Outage,
        }
    }
}

/// An exceeded threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Alarm {
    /// Which one.
    #[serde(rename = "alarm")]
    pub kind: AlarmKind,
    /// The sampled value. A count of 10,000 or more is a lower bound.
    pub value: u64,
    /// The setting.
    pub threshold: u64,
}

impl Alarm {
    pub(crate) fn ejected(workers: usize) -> Self {
        Self { kind: AlarmKind::Ejected, value: workers as u64, threshold: 0 }
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, value, threshold } = self;
        let more = if *value >= CAP { "+" } else { "" };
        let subject = match kind {
            AlarmKind::Pending => "pending records",
            AlarmKind::Retrying => "retrying records",
            AlarmKind::Failed => "failed records and dead letters",
            AlarmKind::OldestReady => {
                return write!(f, "oldest ready record: {value}s (threshold {threshold}s)");
            }
            AlarmKind::Unroutable => {
                return write!(
                    f,
                    "oldest unroutable or undecodable record: {value}s (threshold {threshold}s)"
                );
            }
            AlarmKind::NoWorkers => return f.write_str("records are ready, but no worker is alive"),
            AlarmKind::Undelivered => {
                return write!(
                    f,
                    "oldest retrying, throttled or held record: {value}s (threshold {threshold}s)"
                );
            }
            AlarmKind::MissingHandler => {
                return write!(f, "handlers with records that no worker takes: {value}");
            }
            AlarmKind::Ejected => {
                return write!(f, "workers that have ejected themselves and not delivered since: {value}");
            }
            AlarmKind::RetriesExhausted => {
                let subject = "records that have used up their retries and are retried slowly";
                return write!(f, "{subject}: {value}{more} (threshold {threshold}); {LIST_RETRYING}");
            }
            AlarmKind::Periodic => {
                return write!(f, "periodic events whose tick cannot be scheduled: {value}");
            }
            AlarmKind::Outage => {
                return write!(f, "handlers with an open circuit or unavailable target: {value}");
            }
        };
        write!(f, "{subject}: {value}{more} (threshold {threshold})")
    }
}

/// What a sample means.
pub(crate) struct Assessment {
    /// Every threshold, and whether it is exceeded.
    pub(crate) thresholds: [(Alarm, bool); 10],
    pub(crate) stalls: Vec<Stall>,
}

impl Assessment {
    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        self.thresholds.iter().filter_map(|(alarm, raised)| raised.then_some(*alarm)).collect()
    }
}

impl MonitoringConfig {
    /// How far to count to decide every alarm.
    pub(crate) fn cap(&self) -> u64 {
        CAP.max(self.max_pending.max(self.max_retrying).max(self.max_failed).saturating_add(1))
    }

    /// The records of paused handlers wait on purpose, so their waiting raises no alarm. `reported` are the outages
    /// and the missing handlers.
    pub(crate) fn assess(&self, census: &Census, reported: Vec<Stall>, paused: &[Name]) -> Assessment {
        let of = |kind, value, threshold| (Alarm { kind, value, threshold }, value > threshold);
        let of_age = |kind, age: Option<Duration>, limit: Duration| {
            let age = age.unwrap_or_default();
            (of(kind, age.as_secs(), limit.as_secs()).0, age > limit)
        };
        let active =
            || census.handlers.iter().filter(|(id, _)| !paused.contains(id)).map(|(_, backlog)| backlog);
        let sum = |count: fn(&Backlog) -> u64| active().map(count).sum::<u64>();
        let is_active = |stall: &Stall| !paused.contains(&stall.handler);
        let undelivered = || census.undelivered.values().filter(|stall| is_active(stall));
        let (outages, missing): (Vec<_>, _) = reported.into_iter().partition(|stall| stall.cause.is_outage());
        let outages = one_per_handler(outages.into_iter().filter(is_active));
        let throttled =
            census.throttled.iter().filter(|(id, _)| !paused.contains(id)).map(|(_, count)| count).sum();
        let thresholds = [
            of(
                AlarmKind::Pending,
                sum(|backlog| backlog.pending.value).saturating_sub(throttled),
                self.max_pending,
            ),
            of(AlarmKind::Retrying, sum(|backlog| backlog.retrying.value), self.max_retrying),
            of(AlarmKind::Failed, census.total.failed.value + census.dead_letters.value, self.max_failed),
            of_age(
                AlarmKind::OldestReady,
                active().filter_map(|of| of.oldest_ready).max(),
                self.max_ready_age,
            ),
            of_age(AlarmKind::Unroutable, census.oldest_unroutable, self.max_unroutable_age),
            of_age(AlarmKind::Undelivered, undelivered().map(|of| of.lasted).max(), self.max_undelivered_age),
            of(AlarmKind::Outage, outages.len() as u64, 0),
            of(AlarmKind::MissingHandler, missing.len() as u64, 0),
            of(AlarmKind::RetriesExhausted, census.exhausted, self.max_failed),
            of(AlarmKind::Periodic, census.overdue_schedules, 0),
        ];
        let overdue = undelivered().filter(|stall| stall.lasted > self.max_undelivered_age).cloned();
        Assessment { thresholds, stalls: one_per_handler(overdue.chain(outages).chain(missing)) }
    }

    pub(crate) fn problems(&self, problems: &mut Vec<String>) {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if let Some(name) = &self.name
            && !((1..=128).contains(&name.len()) && name.chars().all(is_plain))
        {
            problems.push(format!(
                "monitoring.name is {name:?}, but must have 1 to 128 letters, digits, . _ or -"
            ));
        }
        let counts =
            [("pending", self.max_pending), ("retrying", self.max_retrying), ("failed", self.max_failed)];
        for (name, value) in counts.into_iter().filter(|(_, value)| *value > HIGHEST_THRESHOLD) {
            problems.push(format!(
                "monitoring.max_{name} is {value}, but must be at most {HIGHEST_THRESHOLD}: each sample counts that far"
            ));
        }
    }
}
