//! Whether and when a record is tried again after a failure that [counts](super::outage).
//!
//! With the default policy, a record is retried after 2, 4 and 8 s. If its fourth attempt fails too, it goes to its fallback. Without
//! one, it gets *slow retries* (`slow.rs`) until it has been failing for `max_unavailable`, and only then fails. A permanent error skips
//! all retries, and a policy that sets `max_retries` has no slow ones.
//!
//! The invariant is that a record keeps its place in its key while it waits, unless its handler has given that up. The stored error
//! marks a record in slow retries, so its alarm survives deploys and ends with a repair.
//!
//! Slow retries are a rule of the policy, not a default circuit breaker. A breaker cannot tell a lone bad record from an outage, so it
//! would put off the alarm for five minutes and the fallback for a day. Their pace is set when they are scheduled: after downtime,
//! those that have come due run together once.
//!
//! [`lifecycle`](super::lifecycle) turns the policy's answer into the next step. `delivery/execute/failure.rs` applies that, and
//! `delivery/execute/slow_retries.rs` lists the handlers that get no slow retries.

mod backoff;
mod inherit;
mod slow;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use self::slow::{Capacity, ExhaustedFailure, SlowRetryPace};
pub use super::retry::backoff::Backoff;

/// The longest duration of any setting, ten years: longer than any useful wait, and it can be added to any
/// clock.
pub(crate) const LONGEST: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
const DEFAULT_RETRIES: u32 = 3;
const DEFAULT_MAX_DELAY: Duration = Duration::from_secs(60);
/// The longest delay that an error can ask for, unless the user has set `max_delay`.
const LONGEST_ASKED: Duration = Duration::from_hours(1);

/// A retry policy, as plain data: it can be printed, compared and tested.
///
/// The defaults are those of Namastack Outbox: exponential from 2 s, doubling, at most 1 min, three retries,
/// no jitter, every error is retried. The policy of a handler or route [inherits](Self::inheriting) three settings.
///
/// Unless you choose [a number of retries](Self::max_retries()), a record that has used up the three raises an alarm, and is
/// retried slowly until `max_unavailable`. There are no slow retries if the handler has a fallback or a circuit breaker, or if
/// failing would unblock the key.
///
/// Two policies are equal if they behave alike, so a setting that is set to its default differs from one that is not set.
#[derive(Clone, Debug, Serialize)]
#[serde(into = "inherit::Written")]
#[non_exhaustive]
pub struct RetryPolicy {
    /// How the delay grows. Default: exponential, 2 s and doubling. Change it if the cause of failures usually
    /// passes sooner or later.
    pub backoff: Backoff,
    /// The delay after each failure, in place of `backoff`; the last one repeats. `Retry-After` can only lengthen
    /// them. After a failure that does not count, they lengthen the usual wait only up to a tenth of the time for which the record
    /// has been failing. Default: empty. Set it to follow a published schedule.
    pub delays: Vec<Duration>,
    /// The number of attempts after the first. Default 3, followed by slow retries. Any other number is final, and so is 3
    /// if it is set with [`max_retries`](Self::max_retries()) or in the settings. Failures that do not count cause further
    /// calls, even with 0; see [`never`](Self::never).
    pub max_retries: u32,
    /// The longest delay, before jitter. Default 1 min, but an error can ask for up to an hour. Once it is set, with
    /// [`max_delay`](Self::max_delay()) or in the settings, it limits that too.
    pub max_delay: Duration,
    /// A share of the delay, from 0 to 1: the delay is drawn from `delay * (1 ± jitter)`. Default 0. Raise it
    /// if many records fail at the same time and would be retried at the same time.
    pub jitter: f64,
    /// The classes of errors that are retried. If empty, all are. Default: empty. Set it if few kinds of errors pass
    /// by themselves.
    pub retry_on: Vec<String>,
    /// The classes of errors that are never retried, even if `retry_on` has them. Default: empty. Set it for errors
    /// that no retry fixes.
    pub never_on: Vec<String>,
    /// How long a record waits for an unavailable target before all its failures count, and how long it is retried slowly. The
    /// time runs from its first failure, or from when the open circuit of the same process began to hold it back. It includes
    /// downtime, and only an operator's retry starts it anew. Default 24 h. With 0 failures always count. Shorten it if a record
    /// is useless after some time.
    pub max_unavailable: Duration,
    /// How long a record waits for an unreachable target until [`Signal::TargetAway`](crate::Signal) raises
    /// an alarm for its handler, and the health is degraded. Default 5 min. Keep it below `max_unavailable`:
    /// otherwise records fail before the alarm.
    pub unavailable_alarm: Duration,
    /// What becomes of a record that this build cannot decode. Default [`OnUndecodable::Wait`]. Change it if no other
    /// build will come.
    pub undecodable: OnUndecodable,
    explicit: Explicit,
}

/// Which settings were set, perhaps to their defaults.
#[derive(Clone, Copy, Debug, Default)]
struct Explicit {
    max_retries: bool,
    max_delay: bool,
    max_unavailable: bool,
    unavailable_alarm: bool,
    undecodable: bool,
}

impl PartialEq for RetryPolicy {
    fn eq(&self, other: &Self) -> bool {
        inherit::Written::from(self.clone()) == other.clone().into()
    }
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            backoff: Backoff::default(),
            delays: Vec::new(),
            max_retries: DEFAULT_RETRIES,
            max_delay: DEFAULT_MAX_DELAY,
            jitter: 0.0,
            retry_on: Vec::new(),
            never_on: Vec::new(),
            max_unavailable: Duration::from_secs(24 * 3600),
            unavailable_alarm: Duration::from_secs(300),
            undecodable: OnUndecodable::default(),
            explicit: Explicit::default(),
        }
    }
}

/// What becomes of a record that the build of its handler cannot decode. In settings: `wait` or `fail`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OnUndecodable {
    /// The record waits, with its key, for a build that can decode it. No attempt counts.
    #[default]
    Wait,
    /// The record has failed: its fallback handler is called, or it is FAILED.
    Fail,
}

/// The properties of a failure that decide whether it is retried; see
/// [`HandlerError::fault`](crate::HandlerError::fault).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Fault<'a> {
    /// Whether the error said that no retry can succeed.
    pub permanent: bool,
    /// The class that the error declared.
    pub class: Option<&'a str>,
    /// The delay that the error asked for.
    pub retry_after: Option<Duration>,
    /// Whether the error said that the handler's target is unreachable, so that each call would fail now.
    pub unavailable: bool,
    /// Whether the payload could not be decoded.
    pub undecodable: bool,
    /// Whether the deadline of the record had passed, so that the handler was not called.
    pub expired: bool,
}

/// The shortest wait for an unreachable target, because many lanes ask it at the same time.
const LEAST_WAIT: Duration = Duration::from_millis(100);

impl RetryPolicy {
    /// Exponential backoff with the defaults: 2 s, doubling.
    pub fn exponential() -> Self {
        Self::default()
    }

    /// Always the same delay.
    pub fn fixed(delay: Duration) -> Self {
        Self { backoff: Backoff::Fixed { delay }, ..Self::default() }
    }

    /// A delay that grows by `increment` with each failure.
    pub fn linear(initial: Duration, increment: Duration) -> Self {
        Self { backoff: Backoff::Linear { initial, increment }, ..Self::default() }
    }

    /// One retry after each of these delays.
    pub fn schedule(delays: impl IntoIterator<Item = Duration>) -> Self {
        let delays = Vec::from_iter(delays);
        let max_retries = u32::try_from(delays.len()).unwrap_or(u32::MAX);
        Self { max_delay: inherit::implied_max_delay(&delays), delays, max_retries, ..Self::default() }
    }

    /// The schedule that Standard Webhooks suggests: after 5 s, 5 min, 30 min, 2 h, 5 h, 10 h, 14 h, 20 h and 24 h,
    /// with 10% jitter.
    pub fn standard_webhooks() -> Self {
        let minutes = [5, 30, 120, 300, 600, 840, 1200, 1440].map(Duration::from_mins);
        Self::schedule([Duration::from_secs(5)].into_iter().chain(minutes)).jitter(0.1)
    }

    /// No retries: the first failure that counts is final. A handler with this policy does not inherit the outbox's
    /// [circuit breaker](crate::CircuitBreaker).
    ///
    /// Behind a breaker of the handler's own, which sinks have by default, a record is called again until a failure counts.
    /// So it is after [`HandlerError::unavailable`](crate::HandlerError::unavailable), a crash or a stall of the database.
    pub fn never() -> Self {
        Self { max_retries: 0, ..Self::default() }
    }

    /// Sets how the delay grows.
    #[must_use]
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.backoff = backoff;
        self
    }

    /// Sets the delay after the first failure.
    #[must_use]
    pub fn initial_delay(mut self, first: Duration) -> Self {
        match &mut self.backoff {
            Backoff::Fixed { delay } => *delay = first,
            Backoff::Linear { initial, .. } | Backoff::Exponential { initial, .. } => *initial = first,
        }
        self
    }

    /// Makes the backoff exponential with this factor.
    #[must_use]
    pub fn multiplier(mut self, multiplier: f64) -> Self {
        let (Backoff::Fixed { delay: initial }
        | Backoff::Linear { initial, .. }
        | Backoff::Exponential { initial, .. }) = self.backoff;
        self.backoff = Backoff::Exponential { initial, multiplier };
        self
    }

    /// Sets the number of attempts after the first. No slow retries follow them.
    #[must_use]
    pub fn max_retries(mut self, retries: u32) -> Self {
        (self.max_retries, self.explicit.max_retries) = (retries, true);
        self
    }

    /// Sets the longest delay, also for an error that asks for one.
    #[must_use]
    pub fn max_delay(mut self, delay: Duration) -> Self {
        (self.max_delay, self.explicit.max_delay) = (delay, true);
        self
    }

    /// Sets the jitter, a share of the delay from 0 to 1.
    #[must_use]
    pub fn jitter(mut self, share: f64) -> Self {
        self.jitter = share;
        self
    }

    /// Retries only errors of these classes.
    #[must_use]
    pub fn retry_on<C: Into<String>>(mut self, classes: impl IntoIterator<Item = C>) -> Self {
        self.retry_on = classes.into_iter().map(Into::into).collect();
        self
    }

    /// Never retries errors of these classes.
    #[must_use]
    pub fn never_on<C: Into<String>>(mut self, classes: impl IntoIterator<Item = C>) -> Self {
        self.never_on = classes.into_iter().map(Into::into).collect();
        self
    }

    /// Sets how long a record waits for an unreachable target until its failures count.
    #[must_use]
    pub fn max_unavailable(mut self, limit: Duration) -> Self {
        (self.max_unavailable, self.explicit.max_unavailable) = (limit, true);
        self
    }

    /// Sets how long a record waits for an unreachable target until an alarm is raised.
    #[must_use]
    pub fn unavailable_alarm(mut self, after: Duration) -> Self {
        (self.unavailable_alarm, self.explicit.unavailable_alarm) = (after, true);
        self
    }

    /// Sets what becomes of a record that this build cannot decode.
    #[must_use]
    pub fn undecodable(mut self, becomes: OnUndecodable) -> Self {
        (self.undecodable, self.explicit.undecodable) = (becomes, true);
        self
    }

    /// Whether the record of a failure waits for another build.
    pub fn leaves(&self, fault: Fault<'_>) -> bool {
        fault.undecodable && self.undecodable == OnUndecodable::Wait
    }

    /// The time to wait for an unreachable target, or `None` if the failure counts. `waited` is the time since
    /// the record's first failure.
    pub fn wait(&self, fault: Fault<'_>, waited: Duration) -> Option<Duration> {
        (fault.unavailable && !fault.permanent && !self.is_overdue(waited))
            .then(|| self.pause(fault.retry_after.unwrap_or_default(), fault))
    }

    /// Whether all failures count once a record has been failing for this long.
    pub(crate) fn is_overdue(&self, waited: Duration) -> bool {
        waited >= self.max_unavailable
    }

    /// The delay after a failure that does not count.
    pub(crate) fn pause(&self, wanted: Duration, fault: Fault<'_>) -> Duration {
        wanted.min(self.max_delay.max(self.granted(fault))).max(LEAST_WAIT)
    }

    /// The delay that the error has asked for, within its limit.
    fn granted(&self, fault: Fault<'_>) -> Duration {
        let longest =
            if self.chosen().max_delay { self.max_delay } else { self.max_delay.max(LONGEST_ASKED) };
        fault.retry_after.unwrap_or_default().min(longest)
    }

    /// The delay before the next attempt, or `None` if the record is not retried.
    ///
    /// `failures` includes this one, so it is at least 1. `jitter_sample` is a number in `0..1`.
    pub fn delay(&self, failures: u32, fault: Fault<'_>, jitter_sample: f64) -> Option<Duration> {
        if fault.permanent || failures > self.max_retries || !self.retries_class(fault.class) {
            return None;
        }
        self.backoff_after(failures, fault, jitter_sample)
    }

    /// The delay after this many failures, whether or not a retry is left.
    pub(crate) fn backoff_after(
        &self,
        failures: u32,
        fault: Fault<'_>,
        jitter_sample: f64,
    ) -> Option<Duration> {
        let listed = self.delays.get(failures.saturating_sub(1) as usize).or(self.delays.last());
        if fault.retry_after.as_ref() > listed {
            return Some(self.granted(fault));
        }
        let steps = f64::from(failures.saturating_sub(1));
        let seconds = match self.backoff {
            Backoff::Fixed { delay } => delay.as_secs_f64(),
            Backoff::Linear { initial, increment } => initial.as_secs_f64() + steps * increment.as_secs_f64(),
            // The power can be infinite, and its product with zero is not a number.
            Backoff::Exponential { initial, .. } if initial.is_zero() => 0.0,
            Backoff::Exponential { initial, multiplier } => initial.as_secs_f64() * multiplier.powf(steps),
        };
        let capped = listed.map_or(seconds, Duration::as_secs_f64).min(self.max_delay.as_secs_f64());
        let spread = 1.0 + self.jitter.clamp(0.0, 1.0) * (2.0 * jitter_sample - 1.0);
        Duration::try_from_secs_f64(capped * spread).ok()
    }

    /// The number of the attempt that a listed schedule makes this long after the first. `None` without a list.
    pub(crate) fn listed_step(&self, mut elapsed: Duration) -> Option<u32> {
        let (last, mut step) = (self.delays.last()?, 1_u32);
        for delay in &self.delays {
            // The nearest attempt, because jitter brings some early.
            if elapsed <= *delay / 2 {
                return Some(step);
            }
            (elapsed, step) = (elapsed.saturating_sub(*delay), step.saturating_add(1));
        }
        Some(step.saturating_add(elapsed.div_duration_f64(*last).round() as u32))
    }

    /// The attempts that a record has used. One that has waited out `max_unavailable` does not begin its listed schedule again.
    pub(crate) fn attempts_used(&self, failures: u32, waited: Duration) -> u32 {
        let has_waited_out = self.is_overdue(waited) && !self.max_unavailable.is_zero();
        failures.max(self.listed_step(waited).filter(|_| has_waited_out).unwrap_or_default())
    }

    /// The sum of the delays after this many failures, without jitter.
    pub(crate) fn delays_after(&self, failures: u32) -> Duration {
        const SUMMED: u32 = 1_000;
        let delay = |failures| self.backoff_after(failures, Fault::default(), 0.5).unwrap_or_default();
        let rest = delay(failures).saturating_mul(failures.saturating_sub(SUMMED));
        (1..=failures.min(SUMMED)).map(delay).fold(rest, Duration::saturating_add)
    }

    /// Whether an outage of the handler's target could cause this failure, as opposed to the record itself.
    pub(crate) fn may_be_outage(&self, fault: Fault<'_>) -> bool {
        let is_of_record = fault.permanent || fault.undecodable || fault.expired;
        !is_of_record && (fault.unavailable || self.retries_class(fault.class))
    }

    fn retries_class(&self, class: Option<&str>) -> bool {
        let listed = |list: &[String]| class.is_some_and(|class| list.iter().any(|entry| entry == class));
        !listed(&self.never_on) && (self.retry_on.is_empty() || listed(&self.retry_on))
    }

    /// The problems of this policy, each a sentence that begins with `at`.
    pub fn problems(&self, at: &str) -> Vec<String> {
        let mut problems = Vec::new();
        if !(0.0..=1.0).contains(&self.jitter) {
            problems.push(format!("{at}.jitter is {}, but must be a share from 0 to 1", self.jitter));
        }
        if self.max_delay.is_zero() {
            problems.push(format!("{at}.max_delay is 0s: failed records would spin; set it to at least 1ms"));
        }
        if self.max_delay > LONGEST {
            problems.push(format!("{at}.max_delay is {:?}, but must be at most ten years", self.max_delay));
        }
        let (key, first) = match self.backoff {
            Backoff::Fixed { delay } => ("fixed.delay", delay),
            Backoff::Linear { initial, .. } => ("linear.initial", initial),
            Backoff::Exponential { initial, .. } => ("exponential.initial", initial),
        };
        if let Some(delay) = self.delays.iter().find(|delay| **delay > self.max_delay) {
            problems.push(format!(
                "{at}.delays has {delay:?}, which exceeds {at}.max_delay ({:?}): raise that",
                self.max_delay
            ));
        }
        if first > self.max_delay && self.delays.is_empty() {
            problems.push(format!(
                "{at}.backoff.{key} is {first:?}, but must be at most {at}.max_delay ({:?}), which would cut it",
                self.max_delay
            ));
        }
        if let Backoff::Exponential { multiplier, .. } = self.backoff
            && !(multiplier.is_finite() && multiplier >= 1.0)
        {
            problems.push(format!(
                "{at}.backoff.exponential.multiplier is {multiplier}, but must be a number of at least 1"
            ));
        }
        problems
    }
}

#[cfg(test)]
mod tests;
