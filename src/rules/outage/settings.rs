//! The settings of a circuit breaker.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    rules::retry::LONGEST,
    support::setters::{number_setters, setters},
};

/// The most distinct keys that a circuit keeps track of.
const MOST_KEYS: usize = 65_536;

/// Keeps an outage of a handler's target from failing its records, and from costing many calls.
///
/// Behind a breaker, a repeated failure counts as an attempt only if the target has served another record since the previous
/// failure, and nine in ten of the other records' recent first attempts. Otherwise the record waits, for at most
/// [`RetryPolicy::max_unavailable`](field@crate::RetryPolicy::max_unavailable).
///
/// The circuit opens when calls for [`keys`](field@Self::keys) distinct keys have failed and none has succeeded in between.
/// The handler's records then stay in the table, single ones are tried as probes, and the first that succeeds closes the
/// circuit. Each instance has one circuit per handler, and one per [destination](crate::Delivery::sends_to) that it names.
///
/// ```
/// use std::time::Duration;
/// use keylane::CircuitBreaker;
///
/// let patient = CircuitBreaker::default().keys(50).ramp_up(Duration::from_secs(60));
/// assert_eq!(patient.probe_interval, Duration::from_secs(1));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct CircuitBreaker {
    /// How many distinct keys must fail in a row to open the circuit, from 2 to 65,536. Default 10. Raise it if many
    /// records fail for reasons of their own.
    pub keys: usize,
    /// The time until the first probe. It doubles with each probe that fails. Up to ten new records are tried
    /// per interval too. Default 1 s. Raise it if failed calls are expensive.
    #[serde(with = "crate::support::duration::probe_interval")]
    pub probe_interval: Duration,
    /// The longest time between two probes, and so the longest delay before a recovery is noticed. Default 10 s.
    /// Raise it if failed calls are expensive.
    #[serde(with = "crate::support::duration::max_probe_interval")]
    pub max_probe_interval: Duration,
    /// The time in which the handler's concurrency grows from one call to its limit after a recovery. Default 10 s.
    /// Raise it for a target that warms up slowly; with 0 the backlog is delivered at full speed at once.
    #[serde(with = "crate::support::duration::ramp_up")]
    pub ramp_up: Duration,
}

impl Default for CircuitBreaker {
    fn default() -> Self {
        Self {
            keys: 10,
            probe_interval: Duration::from_secs(1),
            max_probe_interval: Duration::from_secs(10),
            ramp_up: Duration::from_secs(10),
        }
    }
}

setters! { CircuitBreaker {
    probe_interval: Duration,
    max_probe_interval: Duration,
    ramp_up: Duration
} }

number_setters! { CircuitBreaker {
    keys: usize
} }

impl CircuitBreaker {
    /// The problems of these settings, each a sentence that begins with `at`.
    pub fn problems(&self, at: &str) -> Vec<String> {
        let Self { keys, probe_interval, max_probe_interval, ramp_up } = self;
        let mut problems = Vec::new();
        if !(2..=MOST_KEYS).contains(keys) {
            problems.push(format!(
                "{at}.keys is {keys}, but must be from 2 to {MOST_KEYS}: one bad record must not stop the calls"
            ));
        }
        if *probe_interval < Duration::from_millis(1) {
            problems.push(format!("{at}.probe_interval is {probe_interval:?}, but must be at least 1ms"));
        }
        if max_probe_interval < probe_interval {
            problems.push(format!(
                "{at}.probe_interval is {probe_interval:?}, which exceeds {at}.max_probe_interval \
                 ({max_probe_interval:?}): raise that"
            ));
        }
        for (name, time) in [("max_probe_interval", max_probe_interval), ("ramp_up", ramp_up)] {
            if *time > LONGEST {
                problems.push(format!("{at}.{name} is {time:?}, but must be at most ten years"));
            }
        }
        problems
    }
}
