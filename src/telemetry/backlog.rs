//! Capped counts of undelivered records.

use std::{collections::BTreeMap, fmt, time::Duration};

use super::stalls::{Stall, StallCause};
use crate::{
    model::{name::Name, record::Lane},
    partition::Partition,
};

/// A count that may have stopped at a limit. It displays as `42` or `10000+`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Count {
    /// The number counted.
    pub value: u64,
    /// Whether `value` is only a lower bound.
    pub capped: bool,
}

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.value, if self.capped { "+" } else { "" })
    }
}

/// Undelivered records by what they wait for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// Ready for delivery, or deferred. In partitioned mode this includes records in flight.
    pub pending: Count,
    /// Waiting for another attempt.
    pub retrying: Count,
    /// Scheduled for a later time.
    pub scheduled: Count,
    /// In flight in claimed mode.
    pub claimed: Count,
    /// Unroutable, undecodable, or behind another record of their key.
    pub held: Count,
    /// Failed permanently.
    pub failed: Count,
    /// The longest wait among the counted ready records and the first pending record of each partition.
    pub oldest_ready: Option<Duration>,
}

/// The state of an undelivered record, as a [`Backlog`] counts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// It is ready for delivery, or deferred.
    Pending,
    /// It waits for another attempt.
    Retrying,
    /// It is due at a later time.
    Scheduled,
    /// A worker has claimed it, in claimed mode.
    Claimed,
    /// It waits behind another record, or is unroutable or undecodable.
    Held,
    /// It has failed permanently.
    Failed,
}

impl Stage {
    /// All stages.
    pub const ALL: [Self; 6] =
        [Self::Pending, Self::Retrying, Self::Scheduled, Self::Claimed, Self::Held, Self::Failed];

    /// The name of its count in a [`Backlog`].
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Retrying => "retrying",
            Self::Scheduled => "scheduled",
            Self::Claimed => "claimed",
            Self::Held => "held",
            Self::Failed => "failed",
        }
    }
}

impl Backlog {
    /// Each count with the name of its field.
    pub fn counts(mut self) -> Vec<(&'static str, Count)> {
        Stage::ALL.map(|stage| (stage.as_str(), *self.of(stage))).into()
    }

    pub(crate) fn of(&mut self, stage: Stage) -> &mut Count {
        match stage {
            Stage::Pending => &mut self.pending,
            Stage::Retrying => &mut self.retrying,
            Stage::Scheduled => &mut self.scheduled,
            Stage::Claimed => &mut self.claimed,
            Stage::Held => &mut self.held,
            Stage::Failed => &mut self.failed,
        }
    }
}

/// One sample of the tables.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct Census {
    pub(crate) total: Backlog,
    pub(crate) handlers: BTreeMap<Name, Backlog>,
    /// The age of the first pending record of each partition that has one.
    pub(crate) lags: BTreeMap<Partition, Duration>,
    pub(crate) dead_letters: Count,
    pub(crate) blocked_keys: Count,
    /// The records that have used up their retries, whether they wait for a late one or are in its call.
    pub(crate) exhausted: u64,
    /// The pending records that wait for the rate of an account and are not due, by handler. Only their age raises an alarm.
    pub(crate) throttled: BTreeMap<Name, u64>,
    /// The periodic events whose tick is due but not scheduled. The store leaves it to its caller.
    pub(crate) overdue_schedules: u64,
    /// The longest wait of an unroutable or undecodable record. Claimed mode stores no such time, so it is the
    /// record's age.
    pub(crate) oldest_unroutable: Option<Duration>,
    /// The longest wait of a retrying, throttled or held record, by handler and cause, however short.
    pub(crate) undelivered: BTreeMap<(Name, StallCause), Stall>,
    /// The longest wait of the records that were delayed for lack of their handler or type, of at least one type per handler.
    pub(crate) without_handler: BTreeMap<(Name, String), Duration>,
}

impl Census {
    pub(crate) fn add_throttled(&mut self, handler: &Name, count: u64, waited: Duration) {
        self.add(handler, Stage::Pending, count, None);
        self.add_undelivered(Some(Stall::new(handler.clone(), StallCause::Throttled, waited, None)));
        *self.throttled.entry(handler.clone()).or_default() += count;
    }

    pub(crate) fn add(&mut self, handler: &Name, stage: Stage, count: u64, ready_for: Option<Duration>) {
        for backlog in [&mut self.total, self.handlers.entry(handler.clone()).or_default()] {
            backlog.of(stage).value += count;
            backlog.oldest_ready = backlog.oldest_ready.max(ready_for);
        }
    }

    pub(crate) fn add_head(&mut self, lane: &Lane, age: Duration) {
        self.lags.entry(lane.partition).or_insert(age);
        self.add(&lane.handler, Stage::Pending, 0, Some(age));
    }

    pub(crate) fn add_undelivered(&mut self, stall: Option<Stall>) {
        let Some(stall) = stall else { return };
        let key = (stall.handler.clone(), stall.cause);
        if self.undelivered.get(&key).is_none_or(|known| known.lasted < stall.lasted) {
            self.undelivered.insert(key, stall);
        }
    }

    /// Where a total is capped, any handler may have more records than were seen.
    pub(crate) fn of_handler(&self, handler: &Name) -> Backlog {
        let (mut backlog, mut total) = (self.handlers.get(handler).copied().unwrap_or_default(), self.total);
        Stage::ALL.into_iter().for_each(|stage| backlog.of(stage).capped = total.of(stage).capped);
        backlog
    }
}
