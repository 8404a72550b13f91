//! The settings that a handler's or route's policy takes from the configured one, unless it sets them.

use std::time::Duration;

use serde::{Deserialize, Deserializer};

use super::{Backoff, OnUndecodable, RetryPolicy};
use crate::support::duration;

impl RetryPolicy {
    /// Takes `max_unavailable`, `unavailable_alarm` and `undecodable` from `parent`, unless this policy sets them. The outbox
    /// does this for the policy of each handler and route.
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
        // The fields are public, so a value may have been assigned without its setter.
        let default = Self::default();
        if !self.explicit.max_unavailable && self.max_unavailable == default.max_unavailable {
            self.max_unavailable = parent.max_unavailable;
        }
        if !self.explicit.unavailable_alarm && self.unavailable_alarm == default.unavailable_alarm {
            self.unavailable_alarm = parent.unavailable_alarm;
        }
        if !self.explicit.undecodable && self.undecodable == default.undecodable {
            self.undecodable = parent.undecodable;
        }
        self
    }
}

/// A policy as it stands in the settings.
#[derive(Deserialize)]
#[serde(default, deny_unknown_fields, rename = "RetryPolicy", expecting = "struct RetryPolicy")]
struct Written {
    backoff: Backoff,
    #[serde(with = "duration::delays")]
    delays: Vec<Duration>,
    max_retries: u32,
    #[serde(with = "duration::max_delay")]
    max_delay: Duration,
    jitter: f64,
    retry_on: Vec<String>,
    never_on: Vec<String>,
    #[serde(deserialize_with = "max_unavailable")]
    max_unavailable: Option<Duration>,
    #[serde(deserialize_with = "unavailable_alarm")]
    unavailable_alarm: Option<Duration>,
    #[serde(deserialize_with = "undecodable")]
    undecodable: Option<OnUndecodable>,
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
        let RetryPolicy { backoff, delays, max_retries, max_delay, jitter, retry_on, never_on, .. } =
            RetryPolicy::default();
        Self {
            backoff,
            delays,
            max_retries,
            max_delay,
            jitter,
            retry_on,
            never_on,
            max_unavailable: None,
            unavailable_alarm: None,
            undecodable: None,
        }
    }
}

impl<'de> Deserialize<'de> for RetryPolicy {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let written = Written::deserialize(from)?;
        let Written { backoff, delays, max_retries, max_delay, jitter, retry_on, never_on, .. } = written;
        let policy =
            Self { backoff, delays, max_retries, max_delay, jitter, retry_on, never_on, ..Self::default() };
        let policy = written.max_unavailable.into_iter().fold(policy, Self::max_unavailable);
        let policy = written.unavailable_alarm.into_iter().fold(policy, Self::unavailable_alarm);
        Ok(written.undecodable.into_iter().fold(policy, Self::undecodable))
    }
}
