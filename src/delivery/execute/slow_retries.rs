//! Decides whether a record that would fail is retried slowly instead, and when.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use crate::{
    delivery::config::DeliveryConfig,
    handler::{Entry, Registry, TestMode},
    model::record::OnFailure,
    rules::retry::{Capacity, ExhaustedFailure, RetryPolicy, SlowRetryPace},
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

    /// The delay before the slow retry of a record without a fallback, or `None` if it fails.
    pub(super) fn delay(
        &self,
        entry: &Entry,
        policy: &RetryPolicy,
        failure: ExhaustedFailure<'_>,
        now: Duration,
    ) -> Option<Duration> {
        let rules = entry.lane_rules;
        let frees_key = rules.stop_on_first_failure && rules.on_failure == OnFailure::Continue;
        // Behind a breaker, failures count only if the target works.
        if frees_key || entry.circuit_breaker.is_some() || self.runs_until_idle {
            return None;
        }
        let delay = policy.slow_delay(failure)?;
        let (shared, pace) = if entry.form.is_transactional() { &self.transactional } else { &self.plain };
        let capacity = Capacity {
            shared: *shared,
            own: entry.concurrency,
            rate: entry.lowest_rate(),
            batch: failure.keys,
        };
        let spaced = pace.lock().unwrap_or_else(PoisonError::into_inner).reserve(
            entry.number,
            capacity,
            failure.took,
            now,
        );
        Some(delay.max(spaced.min(policy.max_unavailable)))
    }
}
