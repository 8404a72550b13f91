//! The choices of a route about HTTP statuses and outages.

use keylane::{CircuitBreaker, RetryPolicy};

use super::Route;

impl Route {
    /// Retries a webhook that gets one of these statuses, such as `[400]` or `400..500`, instead of failing it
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

    /// Sets the circuit breaker of the sink. A sink is one handler, so these settings cover its other routes too. If
    /// several routes make a choice, the first one applies. Default: [`CircuitBreaker::default`].
    pub fn circuit_breaker(mut self, breaker: CircuitBreaker) -> Self {
        self.circuit_breaker = Some(Some(breaker));
        self
    }

    /// Turns the circuit breaker of the sink off, for its other routes too.
    pub fn without_circuit_breaker(mut self) -> Self {
        self.circuit_breaker = Some(None);
        self
    }
}
