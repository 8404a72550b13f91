//! Runs messages through a handler.

mod claimed;
mod pool;
mod store;
mod transactional;

use std::{sync::Arc, time::Duration};

use keylane::{HandlerError, handler::BoxFuture};
use keylane_inbox::consumer::Blame;

pub(crate) use self::{
    claimed::Claimed,
    pool::{PoolId, PoolUsage},
    store::Watch,
    transactional::Transactional,
};
use crate::{handler::MessageHandler, message::Message, telemetry::observed};

/// A run ends after this many failures in a row, so that the circuit learns of them.
const MOST_FAILURES: usize = 10;

/// How a message was finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Done {
    Handled,
    /// Without a call: it is a duplicate or a dead letter.
    Skipped,
}

/// Why a message is not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setback {
    /// The handler has failed.
    Failed,
    /// The handler has failed, and so has its connection to the inbox's database. Either may be the cause.
    Interrupted,
    /// The inbox has failed.
    Inbox,
    /// Another consumer holds the message.
    Held,
}

pub(crate) type Failure = (Setback, HandlerError);
pub(crate) type Outcome = Result<Done, Failure>;

/// A handler in one of its forms.
pub(crate) trait Execute: Send + Sync {
    fn one<'a>(&'a self, message: &'a Message, call: &'a Call) -> BoxFuture<'a, Outcome>;

    /// The pool of the inbox, if there is one.
    fn pool(&self) -> Option<PoolId> {
        None
    }

    /// Whether several messages may share a run.
    fn batches(&self) -> bool {
        false
    }

    /// Runs all messages at once. `None` if they have to run individually.
    fn all<'a>(&'a self, _: &'a [Arc<Message>], _: &'a Call) -> BoxFuture<'a, Option<Vec<Done>>> {
        Box::pin(async { None })
    }

    /// Records that the message has become a dead letter, if there is an inbox.
    fn mark_dead<'a>(&'a self, _: &'a Message, _: &'a Call) -> BoxFuture<'a, Outcome> {
        Box::pin(async { Ok(Done::Skipped) })
    }
}

/// What the calls of one handler share.
pub(crate) struct Call {
    pub(crate) group: String,
    /// The name of the handler's type.
    pub(crate) handler: &'static str,
    pub(crate) timeout: Duration,
    pub(crate) separates_topics: bool,
    pub(crate) inbox: Watch,
    pub(crate) pool: Arc<PoolUsage>,
}

impl Call {
    /// Runs the user's code. The error is a timeout or a panic.
    async fn guarded<T>(&self, work: BoxFuture<'_, T>) -> Result<T, HandlerError> {
        keylane::inner::guarded(self.timeout, work).await.map_err(|error| {
            let kind = error.kind();
            error.class(kind.as_str())
        })
    }

    async fn plain(&self, handler: &impl MessageHandler, message: &Message) -> Outcome {
        message.begin_call();
        let result = self.guarded(Box::pin(async { handler.handle(message).await })).await;
        result.flatten().map(|()| Done::Handled).map_err(failure_of)
    }
}

/// A handler may use an inbox by itself, and pass on its errors.
fn failure_of(error: HandlerError) -> Failure {
    let setback = match Blame::of(|| error.text(0)) {
        _ if error.fault().permanent => Setback::Failed,
        Blame::Work => Setback::Failed,
        Blame::Holder => Setback::Held,
        Blame::Store => Setback::Inbox,
    };
    (setback, error)
}

/// A handler without an inbox.
pub(crate) struct Plain<H>(pub(crate) H);

impl<H: MessageHandler> Execute for Plain<H> {
    fn one<'a>(&'a self, message: &'a Message, call: &'a Call) -> BoxFuture<'a, Outcome> {
        Box::pin(call.plain(&self.0, message))
    }
}

/// Runs messages, each key in order. Returns one outcome per message, or `None` if it was not tried.
pub(crate) async fn run(
    handler: &dyn Execute,
    messages: &[Arc<Message>],
    call: &Call,
) -> Vec<Option<Outcome>> {
    if messages.len() > 1
        && messages.iter().all(|message| message.unreadable.is_none() && !message.is_dead())
        && let Some(done) = handler.all(messages, call).await
    {
        return done.into_iter().map(|done| Some(Ok(done))).collect();
    }
    let (mut outcomes, mut stopped, mut failures) = (Vec::with_capacity(messages.len()), Vec::new(), 0);
    for message in messages {
        let key = (message.partition(), message.raw_key());
        if failures >= MOST_FAILURES || (key.1.is_some() && stopped.contains(&key)) {
            outcomes.push(None);
            continue;
        }
        let outcome = match &message.unreadable {
            _ if message.is_dead() => handler.mark_dead(message, call).await,
            Some(problem) => Err((Setback::Failed, HandlerError::permanent(problem.clone()).class("decode"))),
            None => observed(message, &call.group, handler.one(message, call)).await,
        };
        failures = match outcome {
            Ok(_) => 0,
            Err((Setback::Inbox, _)) => MOST_FAILURES,
            Err(_) => failures + 1,
        };
        stopped.extend(outcome.is_err().then_some(key));
        outcomes.push(Some(outcome));
    }
    outcomes
}
