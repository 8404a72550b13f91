//! Slow retries: those of a record that has used up the default number.
//!
//! A failed record blocks its key just as a retrying one does, so giving up gains nothing, and an outage would need an
//! operator. Such a record is therefore retried until `max_unavailable`, slowly enough to leave the handler to others.

use std::time::Duration;

use super::{Fault, RetryPolicy};
use crate::rules::rate::Rate;

/// Slow retries take at most the calls and the rate of their handler divided by this number.
const SHARE: u32 = 4;
/// The last calls of records that began to fail together are spread over the time of this many calls.
const LAST_CALLS_SPREAD: u32 = 64;

/// A failed call whose record has no ordinary retry left.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExhaustedFailure<'a> {
    pub(crate) fault: Fault<'a>,
    /// The failures that count, including this one.
    pub(crate) failures: u32,
    pub(crate) failing_for: Duration,
    pub(crate) took: Duration,
    /// A number in `0..1`.
    pub(crate) jitter_sample: f64,
}

impl RetryPolicy {
    pub(crate) fn has_slow_retries(&self) -> bool {
        !self.chosen().max_retries
    }

    /// The delay before a slow retry, or `None` if the failure is final.
    pub(crate) fn slow_delay(&self, failure: ExhaustedFailure<'_>) -> Option<Duration> {
        let ExhaustedFailure { fault, failures, failing_for, took, jitter_sample, .. } = failure;
        if !self.has_slow_retries() || !self.may_be_outage(fault) || !self.retries_class(fault.class) {
            return None;
        }
        let left = self.max_unavailable.checked_sub(failing_for).filter(|left| !left.is_zero())?;
        let backoff = self.backoff_after(failures, fault, jitter_sample)?;
        let delay = backoff.max(failing_for.mul_f64((1.0 + jitter_sample) / 8.0));
        let last = left.saturating_add(took.mul_f64(jitter_sample).saturating_mul(LAST_CALLS_SPREAD));
        Some(delay.min(last).max(self.granted(fault)))
    }
}

/// What limits the calls of a handler.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    /// The calls that it shares with other handlers.
    pub(crate) shared: usize,
    pub(crate) own: Option<usize>,
    pub(crate) rate: Option<Rate>,
    /// The retries that one call takes.
    pub(crate) batch: u32,
}

/// Spaces the slow retries of handlers that share their calls.
#[derive(Debug, Default)]
pub(crate) struct SlowRetryPace {
    /// By the number of the handler, up to when its slow retries have used their share.
    used_to: Vec<Duration>,
}

impl SlowRetryPace {
    /// Reserves the share of a call like the one that `took` this long. Returns the time until that share is available.
    pub(crate) fn reserve(
        &mut self,
        handler: usize,
        of: Capacity,
        took: Duration,
        now: Duration,
    ) -> Duration {
        if self.used_to.len() <= handler {
            self.used_to.resize(handler + 1, Duration::ZERO);
        }
        let is_busy = |(number, used_to): &(usize, &Duration)| *number == handler || **used_to > now;
        let busy = self.used_to.iter().enumerate().filter(is_busy).count();
        let calls = (of.shared as f64 / busy as f64).min(of.own.unwrap_or(usize::MAX) as f64);
        let interval = took.div_f64(calls).max(of.rate.map_or(Duration::ZERO, |rate| rate.interval()));
        let used_to = &mut self.used_to[handler];
        *used_to = now.max(*used_to).saturating_add(interval.saturating_mul(SHARE) / of.batch.max(1));
        *used_to - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn the_delay_grows_with_the_time_of_failing_and_ends_at_max_unavailable() {
        let delay = |failures, failing_for, jitter_sample| {
            let failure = ExhaustedFailure {
                fault: Fault::default(),
                failures,
                failing_for,
                took: s(0),
                jitter_sample,
            };
            RetryPolicy::default().slow_delay(failure)
        };
        assert_eq!(delay(4, s(14), 0.5), Some(s(16)));
        assert_eq!(
            [0.0, 1.0].map(|jitter_sample| delay(20, s(3_600), jitter_sample)),
            [Some(s(450)), Some(s(900))]
        );
        assert_eq!(delay(40, s(86_000), 0.5), Some(s(400)));
        assert_eq!(delay(41, s(86_400), 0.5), None);
    }

    #[test]
    fn slow_retries_take_a_quarter_of_the_calls() {
        let (mut pace, of) =
            (SlowRetryPace::default(), Capacity { shared: 32, own: None, rate: None, batch: 1 });
        assert_eq!([0, 0].map(|handler| pace.reserve(handler, of, s(8), s(0))), [s(1), s(2)]);
        assert_eq!(pace.reserve(1, of, s(8), s(0)), s(2), "two handlers share that quarter");
        assert_eq!(pace.reserve(1, Capacity { own: Some(2), ..of }, s(8), s(100)), s(16));
        assert_eq!(pace.reserve(0, Capacity { rate: Some(Rate::per_second(2)), ..of }, s(0), s(200)), s(2));
        assert_eq!(pace.reserve(0, Capacity { batch: 4, ..of }, s(64), s(300)), s(2));
    }
}
