//! The choices of a route about HTTP statuses and outages.

use keylane::{CircuitBreaker, RetryPolicy};

use super::{Route, Text};
use crate::template::Template;

impl Route {
    /// Retries a webhook that gets one of these statuses, such as `[404]` or `400..500`, instead of failing it
    /// permanently. For each status, the last call of this method or of [`Route::reject_statuses`] decides.
    pub fn retry_statuses(mut self, statuses: impl IntoIterator<Item = u16>) -> Self {
        self.statuses.extend(statuses.into_iter().map(|status| (status, true)));
        self
    }

    /// Fails a webhook permanently if it gets one of these statuses.
    pub fn reject_statuses(mut self, statuses: impl IntoIterator<Item = u16>) -> Self {
        self.statuses.extend(statuses.into_iter().map(|status| (status, false)));
        self
    }

    /// Whether the route retries this status. `None` if it leaves that to the sink.
    pub fn retries_status(&self, status: u16) -> Option<bool> {
        self.statuses.get(&status).copied()
    }

    /// The policy set by [`Route::retry`].
    pub fn retry_policy(&self) -> Option<&RetryPolicy> {
        self.retry.as_deref()
    }

    /// Sets the circuit breaker of the sink. A sink is one handler with one circuit, so this covers its other routes too.
    /// If several routes make a choice, the first one applies. Default: a breaker if the sink has one destination.
    pub fn circuit_breaker(mut self, breaker: CircuitBreaker) -> Self {
        self.circuit_breaker = Some(Some(breaker));
        self
    }

    /// Turns the circuit breaker of the sink off, for its other routes too.
    pub fn without_circuit_breaker(mut self) -> Self {
        self.circuit_breaker = Some(None);
        self
    }

    /// The URL, if it names one service: it is fixed, or only its path or query contains the record key.
    pub(crate) fn service_url(&self) -> Option<&Template> {
        match &self.target {
            Text::Template(template) if template.is_of_one_service() => Some(template),
            _ => None,
        }
    }
}
