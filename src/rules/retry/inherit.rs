//! The settings that a handler's or route's policy takes from the configured one, unless it sets them, and the written
//! form that tells which are set.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};

use super::{Backoff, DEFAULT_MAX_DELAY, DEFAULT_RETRIES, Explicit, OnUndecodable, RetryPolicy};
use crate::support::duration;

impl RetryPolicy {
    /// Takes `max_unavailable`, `unavailable_alarm` and `undecodable` from `parent`, unless this policy sets them. The outbox
    /// does this for the policy of each handler and route. If `parent` has a chosen number of retries, this policy keeps
    /// its own number, which is then final too. Likewise, its own `max_delay` then counts as set if that of `parent` is.
    ///
    /// ```
    /// use std::time::Duration;
    /// use keylane::RetryPolicy;
    ///
    /// let configured = RetryPolicy::default().max_unavailable(Duration::from_secs(600));
    /// assert_eq!(RetryPolicy::never().inheriting(&configured).max_unavailable, Duration::from_secs(600));
    /// ```
    #[must_use]
    pub fn inheriting(mut self, parent: &Self) -> Self {
        let (own, above) = (self.chosen(), parent.chosen());
        if !own.max_unavailable {
            self.max_unavailable = parent.max_unavailable;
        }
        if !own.unavailable_alarm {
            self.unavailable_alarm = parent.unavailable_alarm;
        }
        if !own.undecodable {
            self.undecodable = parent.undecodable;
        }
        self.explicit.max_retries |= above.max_retries;
        self.explicit.max_delay |= above.max_delay;
        self
    }

    /// The settings that the user has chosen. The fields are public, so a value may have been assigned without its setter.
    pub(super) fn chosen(&self) -> Explicit {
        let (default, set) = (Self::default(), self.explicit);
        Explicit {
            max_retries: set.max_retries || self.max_retries != DEFAULT_RETRIES || !self.delays.is_empty(),
            max_delay: set.max_delay || self.max_delay != implied_max_delay(&self.delays),
            max_unavailable: set.max_unavailable || self.max_unavailable != default.max_unavailable,
            unavailable_alarm: set.unavailable_alarm || self.unavailable_alarm != default.unavailable_alarm,
            undecodable: set.undecodable || self.undecodable != default.undecodable,
        }
    }
}

/// The `max_delay` of a policy that sets none.
pub(super) fn implied_max_delay(delays: &[Duration]) -> Duration {
    delays.iter().copied().fold(DEFAULT_MAX_DELAY, Duration::max)
}

/// A policy as it stands in the settings.
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename = "RetryPolicy", expecting = "struct RetryPolicy")]
pub(super) struct Written {
    backoff: Backoff,
    #[serde(with = "duration::delays", skip_serializing_if = "Vec::is_empty")]
    delays: Vec<Duration>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_retries: Option<u32>,
    #[serde(deserialize_with = "max_delay", serialize_with = "duration::max_delay::serialize")]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_delay: Option<Duration>,
    jitter: f64,
    retry_on: Vec<String>,
    never_on: Vec<String>,
    #[serde(deserialize_with = "max_unavailable", serialize_with = "duration::max_unavailable::serialize")]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_unavailable: Option<Duration>,
    #[serde(
        deserialize_with = "unavailable_alarm",
        serialize_with = "duration::unavailable_alarm::serialize"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    unavailable_alarm: Option<Duration>,
    #[serde(deserialize_with = "undecodable", skip_serializing_if = "Option::is_none")]
    undecodable: Option<OnUndecodable>,
}

fn max_delay<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    duration::max_delay::deserialize(from).map(Some)
}

fn max_unavailable<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    duration::max_unavailable::deserialize(from).map(Some)
}

fn unavailable_alarm<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    duration::unavailable_alarm::deserialize(from).map(Some)
}

fn undecodable<'de, D: Deserializer<'de>>(from: D) -> Result<Option<OnUndecodable>, D::Error> {
    OnUndecodable::deserialize(from).map(Some)
}

impl Default for Written {
    fn default() -> Self {
        RetryPolicy::default().into()
    }
}

impl From<RetryPolicy> for Written {
    fn from(policy: RetryPolicy) -> Self {
        // Reading a default back would make it a choice.
        let chosen = policy.chosen();
        Self {
            max_retries: chosen.max_retries.then_some(policy.max_retries),
            backoff: policy.backoff,
            delays: policy.delays,
            max_delay: chosen.max_delay.then_some(policy.max_delay),
            jitter: policy.jitter,
            retry_on: policy.retry_on,
            never_on: policy.never_on,
            max_unavailable: chosen.max_unavailable.then_some(policy.max_unavailable),
            unavailable_alarm: chosen.unavailable_alarm.then_some(policy.unavailable_alarm),
            undecodable: chosen.undecodable.then_some(policy.undecodable),
        }
    }
}

impl<'de> Deserialize<'de> for RetryPolicy {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let written = Written::deserialize(from)?;
        let Written { backoff, delays, jitter, retry_on, never_on, .. } = written;
        let max_delay = implied_max_delay(&delays);
        let policy = Self { backoff, delays, max_delay, jitter, retry_on, never_on, ..Self::default() };
        let policy = written.max_retries.into_iter().fold(policy, Self::max_retries);
        let policy = written.max_delay.into_iter().fold(policy, Self::max_delay);
        let policy = written.max_unavailable.into_iter().fold(policy, Self::max_unavailable);
        let policy = written.unavailable_alarm.into_iter().fold(policy, Self::unavailable_alarm);
        Ok(written.undecodable.into_iter().fold(policy, Self::undecodable))
    }
}
