//! What a handler with several destinations tells its circuit breaker.

use std::sync::Arc;

use super::error::HandlerError;
use crate::model::record::{Delivery, Destination};

/// The circuits of one handler's destinations.
pub(crate) trait Admit: Send + Sync {
    /// # Errors
    /// The destination's circuit is open, and this record is no probe.
    fn admit(&self, destination: Destination, delivery: &Delivery) -> Result<(), HandlerError>;
}

tokio::task_local! {
    static CIRCUITS: Arc<dyn Admit>;
}

/// Lets [`Delivery::sends_to`] ask these circuits during the calls.
pub(crate) fn behind<F: Future>(circuits: Arc<dyn Admit>, calls: F) -> impl Future<Output = F::Output> {
    CIRCUITS.scope(circuits, calls)
}

impl Delivery {
    /// A number that grows whenever an operator retries any record. A handler that backs off from a destination by itself
    /// should try it again once this has grown.
    pub fn operator_retries(&self) -> u64 {
        self.destination.retries()
    }

    /// Names the destination of this call, such as a tenant, queue or URL. Each destination has its own
    /// [circuit](crate::CircuitBreaker), and only its own successes are evidence that it works. Call this before sending,
    /// in the task of the handler and not on a clone. The sinks do so for you.
    ///
    /// The last name of a call applies. The empty name, which is the default, stands for what all destinations share, such
    /// as the connection to a broker.
    ///
    /// ```
    /// use keylane::{Delivery, HandlerError};
    ///
    /// async fn notify(tenant: &str, delivery: &Delivery) -> Result<(), HandlerError> {
    ///     delivery.sends_to(tenant)?;
    ///     // Call the tenant's endpoint here.
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// The circuit of this destination is open. Return the error: the record waits, and no attempt counts.
    pub fn sends_to(&self, destination: &str) -> Result<(), HandlerError> {
        let destination = Destination::named(destination);
        let admitted = CIRCUITS.try_with(|circuits| circuits.admit(destination, self)).unwrap_or(Ok(()));
        self.destination.set(admitted.is_ok().then_some(destination));
        admitted
    }

    /// Declares that this call does not contact the target, for example because it filters the record out. Its success is
    /// then no evidence that the target works, and [`HandlerError::unavailable`] is no sign of an outage. It has no effect
    /// on a clone.
    pub fn sends_nothing(&self) {
        self.destination.set(None);
    }
}
