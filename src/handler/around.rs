//! What the builder puts around every call of a handler: the user's hook, and the headers that new events inherit.

use std::sync::Arc;

use super::{
    calls::{BatchCall, BoxFuture, Call, FallbackCall, TransactionalBatchCall},
    context::{Context, State, States},
    error::{Failure, HandlerError},
    forms::BatchResults,
    inherit::{inheriting, shared_header},
    registration::{DeclaredForm, Kind, Registration},
    shared_transaction,
};
use crate::{
    database::Database,
    model::record::{Delivery, Record},
};

type Called<'a> = BoxFuture<'a, Result<(), HandlerError>>;

/// A call of a handler that has not started yet, as the hook of [`around`](crate::OutboxBuilder::around) receives it.
#[must_use = "a hook that returns Ok without calling `run` completes the records unhandled"]
pub struct HandlerCall<'a, DB: Database> {
    first: &'a Record,
    records: &'a [&'a Record],
    states: &'a States,
    target: Target<'a, DB>,
    is_sink: bool,
}

enum Target<'a, DB: Database> {
    Single(&'a dyn Call),
    Batch(&'a dyn BatchCall, &'a mut Option<Detached>),
    Transactional(&'a dyn TransactionalBatchCall<DB>, &'a mut DB::Connection),
    Fallback(&'a dyn FallbackCall, &'a Failure),
}

/// The results of a batch while the hook holds its first error.
struct Detached {
    results: BatchResults,
    first_error: Option<usize>,
}

impl<'a, DB: Database> HandlerCall<'a, DB> {
    /// The delivery of the record; in a batch, that of the first.
    pub fn delivery(&self) -> &'a Delivery {
        &self.first.delivery
    }

    /// The delivery of each record. There are several only in a batch.
    pub fn deliveries(&self) -> impl ExactSizeIterator<Item = &'a Delivery> + use<'a, DB> {
        self.records.iter().map(|record| &record.delivery)
    }

    /// The value of a header, if every record of the call has the same. A batch can mix tenants, so prefer this to the
    /// headers of [`delivery`](Self::delivery).
    pub fn header(&self, name: &str) -> Option<&'a str> {
        shared_header(self.records, name)
    }

    /// The transaction of a transactional handler. `None` for any other call.
    pub fn connection(&mut self) -> Option<&mut DB::Connection> {
        match &mut self.target {
            Target::Transactional(_, tx) => Some(tx),
            _ => None,
        }
    }

    /// The failure, if this is a call of a fallback handler.
    pub fn failure(&self) -> Option<&'a Failure> {
        match self.target {
            Target::Fallback(_, failure) => Some(failure),
            _ => None,
        }
    }

    /// Whether this is a call of a sink, such as that for Kafka, or of its fallback. A sink's batch mixes keys, and so
    /// tenants.
    pub fn is_sink(&self) -> bool {
        self.is_sink
    }

    /// The shared value of this type, as a handler would receive it.
    ///
    /// # Errors
    /// The builder has no such value.
    pub fn state<T: Clone + Send + Sync + 'static>(&self) -> Result<State<T>, HandlerError> {
        self.states.get()
    }

    /// Calls the handler. For a batch, it returns the first error, and the hook's result replaces that one.
    pub fn run(self) -> impl Future<Output = Result<(), HandlerError>> + Send + use<'a, DB> {
        let Self { first, records, states, target, .. } = self;
        // The handler starts at the first poll, within whatever scope the hook puts around this future.
        let called: Called<'a> = Box::pin(async move {
            match target {
                Target::Single(call) => call.call(Context::new(first, states)).await,
                Target::Fallback(call, failure) => call.call(Context::new(first, states), failure).await,
                Target::Transactional(call, tx) => call.call(records, states, tx).await,
                Target::Batch(call, detached) => {
                    let mut results = call.call(records, states).await;
                    let first_error = results.iter().position(Result::is_err);
                    let result = first_error.map_or(Ok(()), |at| std::mem::replace(&mut results[at], Ok(())));
                    *detached = Some(Detached { results, first_error });
                    result
                }
            }
        });
        called
    }
}

/// An `async fn(HandlerCall<'_, DB>) -> Result<(), HandlerError>` whose future is `Send`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a hook for this outbox",
    note = "write `async fn hook(call: HandlerCall<'_, DB>) -> Result<(), HandlerError>`, with the outbox's database as `DB`"
)]
pub trait Hook<'a, DB: Database>: Send + Sync + 'static {
    #[doc(hidden)]
    fn hook(&self, call: HandlerCall<'a, DB>) -> Called<'a>;
}

impl<'a, DB: Database, F, Fut> Hook<'a, DB> for F
where
    F: Fn(HandlerCall<'a, DB>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), HandlerError>> + Send + 'a,
{
    fn hook(&self, call: HandlerCall<'a, DB>) -> Called<'a> {
        Box::pin(self(call))
    }
}

/// The hook, and the names of the inherited headers.
pub(crate) struct Around<DB: Database> {
    pub(crate) hook: Option<Box<dyn for<'a> Hook<'a, DB>>>,
    pub(crate) inherited: Vec<String>,
}

impl<DB: Database> Around<DB> {
    pub(crate) fn none() -> Self {
        Self { hook: None, inherited: Vec::new() }
    }

    /// Wraps the calls of these registrations, from the inside out.
    pub(crate) fn apply(self, registrations: &mut [Registration]) {
        self.wrap_all(registrations);
        shared_transaction::apply::<DB>(registrations);
    }

    /// Without a hook or headers the calls stay as they are, and cost nothing more.
    fn wrap_all(self, registrations: &mut [Registration]) {
        if self.hook.is_none() && self.inherited.is_empty() {
            return;
        }
        let around = Arc::new(self);
        for Registration { kind, fallback, options, .. } in registrations {
            let is_sink = options.is_sink;
            if let Some(call) = fallback {
                *call = around.wrap(call, is_sink);
            }
            match kind {
                Kind::Fallback { call, .. } => *call = around.wrap(call, is_sink),
                Kind::Handler { form: DeclaredForm::Single(call), .. } => *call = around.wrap(call, is_sink),
                Kind::Handler { form: DeclaredForm::Batch { call, .. }, .. } => {
                    *call = around.wrap(call, is_sink)
                }
                Kind::Handler { form: DeclaredForm::Transactional { call, .. }, .. } => {
                    // The registry reports a handler for another database.
                    if let Some(call) = call.downcast_mut::<Arc<dyn TransactionalBatchCall<DB>>>() {
                        *call = around.wrap(call, is_sink);
                    }
                }
            }
        }
    }

    fn wrap<C: ?Sized>(self: &Arc<Self>, call: &Arc<C>, is_sink: bool) -> Arc<Wrapped<DB, C>> {
        Arc::new(Wrapped { around: Arc::clone(self), call: Arc::clone(call), is_sink })
    }
}

struct Wrapped<DB: Database, C: ?Sized> {
    around: Arc<Around<DB>>,
    call: Arc<C>,
    is_sink: bool,
}

impl<DB: Database, C: ?Sized> Wrapped<DB, C> {
    fn run<'a>(
        &'a self,
        records: &'a [&'a Record],
        states: &'a States,
        target: Target<'a, DB>,
    ) -> Called<'a> {
        let Some(first) = records.first() else { return Box::pin(async { Ok(()) }) };
        let call = HandlerCall { first, records, states, target, is_sink: self.is_sink };
        let hooked: Called<'a> = match &self.around.hook {
            Some(hook) => hook.hook(call),
            None => Box::pin(call.run()),
        };
        inheriting(&self.around.inherited, records, hooked)
    }
}

impl<DB: Database> Call for Wrapped<DB, dyn Call> {
    fn call<'a>(&'a self, context: Context<'a>) -> Called<'a> {
        Box::pin(
            async move { self.run(&[context.record()], context.states(), Target::Single(&*self.call)).await },
        )
    }
}

impl<DB: Database> FallbackCall for Wrapped<DB, dyn FallbackCall> {
    fn call<'a>(&'a self, context: Context<'a>, failure: &'a Failure) -> Called<'a> {
        Box::pin(async move {
            self.run(&[context.record()], context.states(), Target::Fallback(&*self.call, failure)).await
        })
    }
}

impl<DB: Database> TransactionalBatchCall<DB> for Wrapped<DB, dyn TransactionalBatchCall<DB>> {
    fn call<'a>(
        &'a self,
        records: &'a [&'a Record],
        states: &'a States,
        tx: &'a mut DB::Connection,
    ) -> Called<'a> {
        self.run(records, states, Target::Transactional(&*self.call, tx))
    }
}

impl<DB: Database> BatchCall for Wrapped<DB, dyn BatchCall> {
    fn call<'a>(&'a self, records: &'a [&'a Record], states: &'a States) -> BoxFuture<'a, BatchResults> {
        Box::pin(async move {
            let mut detached = None;
            let hooked = self.run(records, states, Target::Batch(&*self.call, &mut detached)).await;
            match (detached, hooked) {
                (Some(Detached { mut results, first_error: Some(at) }), hooked) => {
                    results[at] = hooked;
                    results
                }
                (Some(Detached { results, .. }), Ok(())) => results,
                (None, Ok(())) => records.iter().map(|_| Ok(())).collect(),
                // The hook itself has failed, which counts against the first record, as a panic would.
                (_, Err(error)) => vec![Err(error)],
            }
        })
    }
}
