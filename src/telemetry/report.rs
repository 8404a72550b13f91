//! What a worker stores about itself, so that other processes can show its handlers, throughput and cost.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    stalls::{Stall, StallCause},
    trouble::{Trouble, TroubleCause},
};
use crate::rules::rate::Rate;

/// The period that an [`Activity`] covers, to within one bucket.
pub(crate) const WINDOW: Duration = Duration::from_secs(300);
const BUCKET_MS: u64 = 30_000;

/// Recent handler calls. Workers report them once per `cluster.heartbeat_interval`. The rates leave out a worker
/// whose report is older than its stale timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Activity {
    /// Records delivered per second in the last reporting interval.
    pub per_second: f64,
    /// Unsuccessful attempts per second in the last reporting interval.
    pub errors_per_second: f64,
    /// Records delivered in the last five minutes.
    pub delivered: u64,
    /// The records that were completed in that time without being sent, as by a route's filter.
    pub skipped: u64,
    /// Unsuccessful attempts in the last five minutes.
    pub errors: u64,
    /// The average duration of a call in the last five minutes.
    pub average: Option<Duration>,
    /// The longest such call.
    pub max: Option<Duration>,
}

/// The JSON in `outbox_instance.report`. Other versions read it, so fields may only be added.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    /// After this silence the worker counts as dead.
    pub(crate) stale_after_ms: u64,
    /// How long it may keep a partition that a peer waits for.
    pub(crate) handover_within_ms: u64,
    pub(crate) rebalance_interval_ms: u64,
    pub(crate) route_refresh_ms: u64,
    pub(crate) stopped: bool,
    pub(crate) handlers: BTreeMap<String, HandlerReport>,
    pub(crate) outages: Vec<OutageReport>,
    /// Whether the records of handlers that the worker lacks share the lanes of its group.
    pub(crate) groups_unknown: bool,
    pub(crate) poll_interval_ms: u64,
    pub(crate) paused: PauseReport,
    pub(crate) troubles: Vec<TroubleReport>,
    /// Present from an ejection until the worker delivers again.
    pub(crate) ejection: Option<EjectionReport>,
    /// Of all handlers together.
    pub(crate) deliveries: DeliveryReport,
    pub(crate) max_crashes: u32,
    /// How long the last try of a suspect waits.
    pub(crate) last_try_after_ms: u64,
    /// The names of its periodic events.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) schedules: Vec<String>,
    /// Missing from the reports of 0.2.0.
    pub(crate) retention: Option<RetentionReport>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) absent: Vec<Absent>,
}

/// A handler, or one of its types, that the worker has found in no live report for long enough.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Absent {
    pub(crate) handler: String,
    pub(crate) record_type: Option<String>,
}

/// What becomes of the records that a worker completes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RetentionReport {
    /// `None` if they are deleted.
    pub(crate) kept_for_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TroubleReport {
    /// A name, so that the cause of a later version leaves the report readable.
    cause: String,
    handler: Option<String>,
    /// At the time of the report.
    lasted_ms: u64,
    last_error: String,
}

impl TroubleReport {
    pub(crate) fn of(Trouble { cause, handler, lasted, last_error, .. }: Trouble) -> Self {
        let (cause, handler) = (cause.as_str().to_owned(), handler.map(|id| id.to_string()));
        Self { cause, handler, lasted_ms: lasted.as_millis() as u64, last_error }
    }

    pub(crate) fn trouble(&self, report_age: Duration) -> Option<Trouble> {
        let lasted = Duration::from_millis(self.lasted_ms).saturating_add(report_age);
        let handler = self.handler.as_deref().map(Into::into);
        Some(Trouble::new(TroubleCause::parse(&self.cause)?, handler, lasted, self.last_error.clone()))
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct EjectionReport {
    pub(crate) trouble: TroubleReport,
    /// At the time of the report. `None` once it has rejoined.
    pub(crate) rejoins_in_ms: Option<u64>,
}

/// The evidence that a worker is sound.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DeliveryReport {
    /// Whether most of its last first attempts delivered something.
    pub(crate) mostly_succeed: bool,
    /// The time since its last successful call began, at the time of the report.
    pub(crate) last_age_ms: Option<u64>,
}

/// The pauses that a worker has applied.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PauseReport {
    /// The stored ids for which it starts no call.
    pub(crate) ids: Vec<String>,
    /// The count of the cluster's changes at that time. It tells this pause from an earlier one that has ended unreported.
    pub(crate) changes: i64,
}

/// An open circuit or an unavailable target.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OutageReport {
    pub(crate) handler: String,
    /// At the time of the report.
    pub(crate) lasted_ms: u64,
    pub(crate) circuit_open: bool,
    pub(crate) last_error: Option<String>,
}

impl OutageReport {
    pub(crate) fn of(stall: Stall) -> Self {
        Self {
            handler: stall.handler.to_string(),
            lasted_ms: stall.lasted.as_millis() as u64,
            circuit_open: stall.cause == StallCause::CircuitOpen,
            last_error: stall.last_error,
        }
    }

    pub(crate) fn stall(&self, report_age: Duration) -> Stall {
        let lasted = Duration::from_millis(self.lasted_ms).saturating_add(report_age);
        Stall::outage(self.handler.as_str().into(), self.circuit_open, lasted, self.last_error.clone())
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HandlerReport {
    /// Handlers with the same value are paused together: the members of a named group.
    pub(crate) lane: String,
    pub(crate) group: Option<String>,
    pub(crate) aliases: Vec<String>,
    pub(crate) record_types: Vec<String>,
    pub(crate) per_second: f64,
    pub(crate) errors_per_second: f64,
    /// The oldest first, each with its age in milliseconds at the time of the report.
    pub(crate) buckets: Vec<(u64, Tally)>,
    pub(crate) deliveries: DeliveryReport,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) rates: Vec<RateReport>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RateReport {
    /// The name of a shared rate. `None` for that of the worker alone.
    pub(crate) name: Option<String>,
    pub(crate) calls: u32,
    pub(crate) period_ms: u64,
}

impl RateReport {
    pub(crate) fn of(name: Option<String>, rate: Rate) -> Self {
        Self { name, calls: rate.calls(), period_ms: rate.period().as_millis() as u64 }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Tally {
    pub(crate) delivered: u64,
    pub(crate) skipped: u64,
    pub(crate) errors: u64,
    pub(crate) calls: u64,
    pub(crate) total_us: u64,
    pub(crate) max_us: u64,
}

impl Tally {
    fn add(&mut self, other: &Self) {
        self.delivered = self.delivered.saturating_add(other.delivered);
        self.skipped = self.skipped.saturating_add(other.skipped);
        self.errors = self.errors.saturating_add(other.errors);
        self.calls = self.calls.saturating_add(other.calls);
        self.total_us = self.total_us.saturating_add(other.total_us);
        self.max_us = self.max_us.max(other.max_us);
    }
}

impl Report {
    /// An unreadable report is treated like a missing one.
    pub(crate) fn parse(json: &str) -> Self {
        serde_json::from_str(json).unwrap_or_default()
    }

    /// The silence after which the worker counts as dead, if it has reported that.
    pub(crate) fn stale_after(&self) -> Option<Duration> {
        (self.stale_after_ms > 0).then(|| Duration::from_millis(self.stale_after_ms))
    }

    /// Whether it must be written regularly even if the worker is idle, and once more when that has ended.
    pub(crate) fn has_problems(&self) -> bool {
        !self.outages.is_empty() || !self.troubles.is_empty() || self.ejection.is_some()
    }

    /// The handler that takes the records of this stored id.
    pub(crate) fn handler(&self, id: &str) -> Option<&HandlerReport> {
        let renamed =
            || self.handlers.values().find(|handler| handler.aliases.iter().any(|alias| alias == id));
        self.handlers.get(id).or_else(renamed)
    }

    /// The stored ids that the worker does not call while this id is paused. The members of a named group are
    /// paused together. The pause of a handler that the worker lacks does not spread to its
    /// group: such records are never called anyway, and block only their own keys.
    pub(crate) fn paused_by<'a>(&'a self, id: &'a str) -> Vec<&'a str> {
        match self.handler(id) {
            Some(own) => self.stored_ids().filter(|(_, of)| of.lane == own.lane).map(|(id, _)| id).collect(),
            None => Vec::from_iter((!self.groups_unknown).then_some(id)),
        }
    }

    /// Whether both workers have reported handlers, and none is the same. That is almost never a rollout.
    pub(crate) fn is_disjoint(&self, other: &Self) -> bool {
        !self.handlers.is_empty()
            && !other.handlers.is_empty()
            && self.stored_ids().all(|(id, _)| other.handler(id).is_none())
    }

    /// All stored ids with their handlers.
    pub(crate) fn stored_ids(&self) -> impl Iterator<Item = (&str, &HandlerReport)> {
        self.handlers
            .iter()
            .flat_map(|(id, of)| of.aliases.iter().chain([id]).map(move |id| (id.as_str(), of)))
    }
}

impl HandlerReport {
    /// Whether both have one order per key, which a handler has with itself.
    pub(crate) fn shares_order_with(&self, other: &Self) -> bool {
        self.lane == other.lane || (self.group.is_some() && self.group == other.group)
    }

    /// Adds the calls of an interval. Returns whether the stored report is outdated: readers age its buckets
    /// themselves, so an idle worker writes nothing.
    pub(crate) fn advance(&mut self, elapsed: Duration, tally: Tally) -> bool {
        self.buckets.retain_mut(|(age, _)| {
            *age += elapsed.as_millis() as u64;
            Duration::from_millis(*age) < WINDOW
        });
        let (was_active, is_active) =
            (self.per_second + self.errors_per_second > 0.0, tally != Tally::default());
        [self.per_second, self.errors_per_second] =
            [tally.delivered, tally.errors].map(|count| count as f64 / elapsed.as_secs_f64().max(0.001));
        match self.buckets.last_mut() {
            Some((age, last)) if *age < BUCKET_MS => last.add(&tally),
            _ if is_active => self.buckets.push((0, tally)),
            _ => {}
        }
        was_active || is_active
    }
}

impl Activity {
    /// Sums reports, each with its age.
    pub(crate) fn of<'a>(reports: impl Iterator<Item = (&'a HandlerReport, Duration)>) -> Self {
        let (mut sum, mut per_second, mut errors_per_second) = (Tally::default(), 0.0, 0.0);
        for (report, age) in reports {
            per_second += report.per_second;
            errors_per_second += report.errors_per_second;
            let recent =
                report.buckets.iter().filter(|(before, _)| Duration::from_millis(*before) + age < WINDOW);
            recent.for_each(|(_, tally)| sum.add(tally));
        }
        let average = sum.total_us.checked_div(sum.calls).map(Duration::from_micros);
        let max = average.map(|_| Duration::from_micros(sum.max_us));
        Self {
            per_second,
            errors_per_second,
            delivered: sum.delivered,
            skipped: sum.skipped,
            errors: sum.errors,
            average,
            max,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_leave_the_window_without_another_report() {
        let (mut report, minute) = (HandlerReport::default(), Duration::from_secs(60));
        let call = |us| Tally { delivered: 1, skipped: 0, errors: 0, calls: 1, total_us: us, max_us: us };
        let outdated = [call(30), call(10), Tally::default(), Tally::default()]
            .map(|tally| report.advance(minute, tally));
        assert_eq!(outdated, [true, true, true, false]);
        let seen = [1, 2, 3].map(|minutes| {
            let Activity { average, max, .. } = Activity::of([(&report, minutes * minute)].into_iter());
            average.zip(max).map(|(average, max)| (average.as_micros(), max.as_micros()))
        });
        assert_eq!(seen, [Some((20, 30)), Some((10, 10)), None]);
    }
}
