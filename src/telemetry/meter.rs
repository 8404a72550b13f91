//! Counts handler calls. A signal per call would cost more than a short handler.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use crossbeam_utils::CachePadded;

use super::{export::HandlerMetrics, report::Tally};
use crate::model::record::Record;

/// The meters of a worker, by handler number.
pub(crate) type Meters = Arc<[CachePadded<Meter>]>;

/// How an attempt has ended, in the order of `OUTCOMES`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attempt {
    Delivered,
    Retry,
    Unavailable,
    Fallback,
    Undecodable,
    Failed,
    Skipped,
}

const OUTCOMES: [&str; 7] =
    ["delivered", "retry", "unavailable", "fallback", "undecodable", "failed", "skipped"];

/// The calls of one handler since the last report.
pub(crate) struct Meter {
    delivered: AtomicU64,
    skipped: AtomicU64,
    errors: AtomicU64,
    calls: AtomicU64,
    total_us: AtomicU64,
    max_us: AtomicU64,
    exported: HandlerMetrics,
}

impl Meter {
    pub(crate) fn new(outbox: &str, handler: &str) -> Self {
        let [delivered, skipped, errors, calls, total_us, max_us] = Default::default();
        Self {
            delivered,
            skipped,
            errors,
            calls,
            total_us,
            max_us,
            exported: HandlerMetrics::new(outbox, handler, &OUTCOMES),
        }
    }

    /// A call has returned.
    pub(crate) fn called(&self, took: Duration) {
        let micros = took.as_micros() as u64;
        self.calls.fetch_add(1, Relaxed);
        self.total_us.fetch_add(micros, Relaxed);
        if micros > self.max_us.load(Relaxed) {
            self.max_us.fetch_max(micros, Relaxed);
        }
        self.exported.called(took);
    }

    /// An attempt has ended. `queued_for` is the time between its fetch and its call.
    pub(crate) fn ended(&self, record: &Record, attempt: Attempt, queued_for: Duration) {
        if attempt == Attempt::Delivered {
            self.delivered.fetch_add(1, Relaxed);
            self.exported.delivered(record.delivery.age.saturating_add(queued_for));
        } else if attempt == Attempt::Skipped {
            self.skipped.fetch_add(1, Relaxed);
        } else {
            self.errors.fetch_add(1, Relaxed);
        }
        self.exported.ended(attempt as usize);
    }

    pub(crate) fn take(&self) -> Tally {
        let [delivered, skipped, errors, calls, total_us, max_us] =
            [&self.delivered, &self.skipped, &self.errors, &self.calls, &self.total_us, &self.max_us]
                .map(|sum| sum.swap(0, Relaxed));
        Tally { delivered, skipped, errors, calls, total_us, max_us }
    }
}
