//! What routes add to the registration of a sink: a circuit breaker, and a fallback for dead letters.

use keylane::{
    Failure, HandlerError, Record, Registration,
    handler::{BoxFuture, Context, FallbackCall},
};

use crate::{form::Binding, route::Message, routes::Routes};

/// A shared handle of a sink that has [`Routes`].
pub trait RoutedSink: Sized + Send + Sync + 'static {
    /// How its messages are written.
    const BINDING: Binding;

    /// Its routes.
    fn routes(&self) -> &Routes;

    /// The source of its CloudEvents.
    fn source(&self) -> &str;

    /// Sends the dead letter of a record, and waits for the acknowledgement.
    fn send_dead_letter<'a>(
        &'a self,
        record: &'a Record,
        letter: Message<'a>,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send;

    /// Gives the sink's registration its circuit breaker and, if a route has dead letters, its fallback.
    fn complete(self, registration: Registration) -> Registration {
        let registration = registration.sink(self.routes().problems());
        let registration = self.routes().with_circuit_breaker(registration, Self::BINDING);
        if self.routes().has_dead_letters() {
            registration.with_fallback_call(DeadLetters(self))
        } else {
            registration
        }
    }
}

struct DeadLetters<S>(S);

impl<S: RoutedSink> FallbackCall for DeadLetters<S> {
    fn call<'a>(
        &'a self,
        context: Context<'a>,
        failure: &'a Failure,
    ) -> BoxFuture<'a, Result<(), HandlerError>> {
        Box::pin(async move {
            let (routes, source, record) = (self.0.routes(), self.0.source(), context.record());
            // It has expired before the sink could skip it.
            if routes.of(record).is_none() && routes.is_meant_for(record) {
                return Ok(());
            }
            if let Some(kept) = routes.keep_dead_letter(context, failure, source, S::BINDING).await {
                return kept;
            }
            let letter = routes.dead_letter(record, failure, source, S::BINDING);
            let letter =
                letter.ok_or_else(|| HandlerError::permanent("the record's route has no dead letters"))?;
            let sent = self.0.send_dead_letter(record, letter).await;
            sent.map_err(|error| routes.without_key(record, S::BINDING, error))
        })
    }
}
