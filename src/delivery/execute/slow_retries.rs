//! Which handlers have slow retries, and how those are spaced.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use crate::{
    delivery::config::DeliveryConfig,
    handler::{Entry, Registry, TestMode},
    model::record::OnFailure,
    rules::retry::{Capacity, SlowRetryPace},
};

pub(super) struct SlowRetries {
    /// `run_until_idle` lets a record fail without the retries of a day.
    runs_until_idle: bool,
    /// The most calls of plain handlers and their pace, and the same for transactional ones.
    plain: (usize, Mutex<SlowRetryPace>),
    transactional: (usize, Mutex<SlowRetryPace>),
}

impl SlowRetries {
    pub(super) fn new(registry: &Registry, config: &DeliveryConfig) -> Self {
        Self {
            runs_until_idle: registry.test_mode.get() == TestMode::UntilIdle,
            plain: (config.concurrency, Mutex::default()),
            transactional: (config.transactional_concurrency, Mutex::default()),
        }
    }

    /// Whether this handler has slow retries, if its policy allows them.
    pub(super) fn apply_to(&self, entry: &Entry) -> bool {
        let rules = entry.lane_rules;
        let frees_key = rules.stop_on_first_failure && rules.on_failure == OnFailure::Continue;
        // Behind a breaker, failures count only if the target works.
        !frees_key && entry.circuit_breaker.is_none() && !self.runs_until_idle
    }

    /// Reserves the share of a slow retry whose last call `took` this long for `batch` keys. Returns the time until it is available.
    pub(super) fn reserve(&self, entry: &Entry, took: Duration, batch: u32, now: Duration) -> Duration {
        let (shared, pace) = if entry.form.is_transactional() { &self.transactional } else { &self.plain };
        let capacity = Capacity { shared: *shared, own: entry.concurrency, rate: entry.lowest_rate(), batch };
        pace.lock().unwrap_or_else(PoisonError::into_inner).reserve(entry.number, capacity, took, now)
    }
}
