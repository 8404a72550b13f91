//! Counts handler calls. A signal per call would cost more than a short handler.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use crossbeam_utils::CachePadded;

use super::report::Tally;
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
}

#[cfg(feature = "metrics")]
const OUTCOMES: [&str; 6] = ["delivered", "retry", "unavailable", "fallback", "undecodable", "failed"];

/// The calls of one handler since the last report.
#[derive(Default)]
pub(crate) struct Meter {
    delivered: AtomicU64,
    errors: AtomicU64,
    calls: AtomicU64,
    total_us: AtomicU64,
    max_us: AtomicU64,
    #[cfg(feature = "metrics")]
    exported: Option<Exported>,
}

/// Registered once, so that a call looks nothing up.
#[cfg(feature = "metrics")]
struct Exported {
    attempts: [metrics::Counter; 6],
    duration: metrics::Histogram,
    delay: metrics::Histogram,
}

impl Meter {
    #[cfg(feature = "metrics")]
    pub(crate) fn new(outbox: &str, handler: &str) -> Self {
        let labels = [("outbox", outbox.to_owned()), ("handler", handler.to_owned())];
        let attempts = OUTCOMES.map(|outcome| {
            metrics::counter!(
                "keylane_attempts_total",
                &[&labels[..], &[("outcome", outcome.to_owned())]].concat()
            )
        });
        let duration = metrics::histogram!("keylane_handler_duration_seconds", &labels);
        let delay = metrics::histogram!("keylane_delivery_delay_seconds", &labels);
        Self { exported: Some(Exported { attempts, duration, delay }), ..Self::default() }
    }

    #[cfg(not(feature = "metrics"))]
    pub(crate) fn new(_: &str, _: &str) -> Self {
        Self::default()
    }

    /// A call has returned.
    pub(crate) fn called(&self, took: Duration) {
        let micros = took.as_micros() as u64;
        self.calls.fetch_add(1, Relaxed);
        self.total_us.fetch_add(micros, Relaxed);
        if micros > self.max_us.load(Relaxed) {
            self.max_us.fetch_max(micros, Relaxed);
        }
        #[cfg(feature = "metrics")]
        if let Some(exported) = &self.exported {
            exported.duration.record(took);
        }
    }

    /// An attempt has ended. `queued_for` is the time between its fetch and its call.
    #[cfg_attr(not(feature = "metrics"), expect(unused_variables))]
    pub(crate) fn ended(&self, record: &Record, attempt: Attempt, queued_for: Duration) {
        if attempt == Attempt::Delivered {
            self.delivered.fetch_add(1, Relaxed);
        } else {
            self.errors.fetch_add(1, Relaxed);
        }
        #[cfg(feature = "metrics")]
        if let Some(exported) = &self.exported {
            exported.attempts[attempt as usize].increment(1);
            if attempt == Attempt::Delivered {
                exported.delay.record(record.delivery.age + queued_for);
            }
        }
    }

    pub(crate) fn take(&self) -> Tally {
        let [delivered, errors, calls, total_us, max_us] =
            [&self.delivered, &self.errors, &self.calls, &self.total_us, &self.max_us]
                .map(|sum| sum.swap(0, Relaxed));
        Tally { delivered, errors, calls, total_us, max_us }
    }
}
