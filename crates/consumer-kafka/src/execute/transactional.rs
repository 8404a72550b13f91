//! A handler in the transaction of the inbox.

use std::{collections::HashMap, sync::Arc, time::Duration};

use keylane::{
    HandlerError,
    handler::{BoxFuture, FailureKind},
    inner::causes,
};
use keylane_inbox::{
    Inbox, InboxDatabase,
    consumer::{Open, Untaken, is_conflict},
};
use tokio::time::{Instant, timeout};

use super::{
    Call, Done, Execute, Failure, Outcome, PoolId, Setback, failure_of,
    store::{Store, mark_dead},
};
use crate::{
    handler::TransactionalMessageHandler,
    message::{Message, Reader},
    telemetry::observed,
};

/// How soon the session of a call that timed out must respond to show that the database was not the cause.
const LAST_ANSWER: Duration = Duration::from_secs(1);
const AFTER_CONFLICT: Duration = Duration::from_millis(100);

pub(crate) struct Transactional<H, DB: InboxDatabase>(pub(crate) H, pub(crate) Inbox<DB>);

impl<H: TransactionalMessageHandler<DB>, DB: InboxDatabase> Transactional<H, DB> {
    async fn guarded<T>(&self, call: &Call, work: BoxFuture<'_, T>) -> Result<T, HandlerError> {
        let _held = call.pool.hold(&self.1);
        call.guarded(work).await
    }

    async fn handle(&self, open: &mut Open<DB>, message: &Message) -> Result<(), Failure> {
        message.begin_call();
        self.0.handle(open.conn(), message).await.map_err(|error| {
            if error.fault().unavailable || !causes(&error).any(is_conflict::<DB>) {
                return failure_of(error);
            }
            message.sends_nothing();
            (Setback::Failed, error.uncounted(AFTER_CONFLICT))
        })
    }
}

/// Commits or rolls back, depending on how the guarded call has ended.
async fn end<DB: InboxDatabase>(
    store: &Store<'_, DB>,
    open: Open<DB>,
    result: Result<Result<(), Failure>, HandlerError>,
) -> Result<(), Failure> {
    let (has_responded, (setback, error)) = match result {
        Ok(Ok(())) => return store.complete(open).await,
        Ok(Err(failure)) => (store.bounded(open.roll_back()).await.unwrap_or(false), failure),
        Err(error) => {
            let has_responded = timeout(LAST_ANSWER, open.abandon()).await.unwrap_or(false);
            (has_responded || error.kind() == FailureKind::Panic, (Setback::Failed, error))
        }
    };
    Err((if setback == Setback::Failed && !has_responded { Setback::Interrupted } else { setback }, error))
}

impl<H: TransactionalMessageHandler<DB>, DB: InboxDatabase> Execute for Transactional<H, DB> {
    fn one<'a>(&'a self, message: &'a Message, call: &'a Call) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            let store = Store::new(&self.1, message, &[], call);
            let Some((mut open, id)) = store.open(message).await? else { return Ok(Done::Skipped) };
            let began = Instant::now();
            let result = self.guarded(call, Box::pin(self.handle(&mut open, message))).await;
            let error = match end(&store, open, result).await {
                Err((Setback::Failed, error)) => error,
                ended => return ended.map(|()| Done::Handled),
            };
            // A database that cannot write the failure may have caused it, for example with a full disk.
            let written =
                store.step(store.steps.write_failure(&id, &error.to_string(), began.elapsed())).await;
            if written.is_err() {
                return Err((Setback::Interrupted, error));
            }
            store.resume_wait(message, &id).await;
            Err((Setback::Failed, error))
        })
    }

    fn batches(&self) -> bool {
        true
    }

    fn all<'a>(&'a self, messages: &'a [Arc<Message>], call: &'a Call) -> BoxFuture<'a, Option<Vec<Done>>> {
        Box::pin(async move {
            let (first, others) = messages.split_first()?;
            let store = Store::new(&self.1, first, others, call);
            let former = messages.iter().flat_map(|message| store.former_ids(message)).collect();
            let has_replay = messages.iter().any(|message| {
                message.replayed_from(&call.group).is_some() || message.reader != Reader::Owner
            });
            if has_replay || share_an_id(messages) || store.consumed_formerly(former).await.ok()? {
                return None;
            }
            let ids: Vec<_> = messages.iter().map(|message| message.event_id()).collect();
            let deliveries: Vec<_> = messages.iter().map(|message| message.delivery(&call.group)).collect();
            let mut done = vec![Done::Skipped; messages.len()];
            let mut open = match store.step(store.steps.open(&ids, &deliveries)).await.ok()? {
                Ok(open) => open,
                Err(untaken) => return (untaken == Untaken::Seen).then_some(done),
            };
            call.inbox.note_opened();
            let work = async {
                for place in std::mem::take(&mut open.fresh) {
                    let message = &messages[place];
                    observed(message, &call.group, self.handle(&mut open, message)).await?;
                    done[place] = Done::Handled;
                }
                Ok(())
            };
            let result = self.guarded(call, Box::pin(work)).await;
            end(&store, open, result).await.ok().map(|()| done)
        })
    }

    fn pool(&self) -> Option<PoolId> {
        Some(PoolId::of(&self.1))
    }

    fn mark_dead<'a>(&'a self, message: &'a Message, call: &'a Call) -> BoxFuture<'a, Outcome> {
        Box::pin(mark_dead(&self.1, message, call))
    }
}

/// Whether two different events have the same id, which one batch of the inbox cannot tell apart.
fn share_an_id(messages: &[Arc<Message>]) -> bool {
    let mut sources = HashMap::with_capacity(messages.len());
    let mut ids = messages.iter().filter_map(|message| message.scoped_id());
    ids.any(|(id, source)| sources.insert(id, source).is_some_and(|other| other != source))
}
