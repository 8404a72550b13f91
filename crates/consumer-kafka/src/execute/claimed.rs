//! A handler whose messages are claimed in the inbox.

use keylane::{HandlerError, handler::BoxFuture};
use keylane_inbox::{ClaimError, Inbox, InboxDatabase};

use super::{
    Call, Done, Execute, Failure, Outcome, PoolId, Setback,
    store::{Store, mark_dead},
};
use crate::{handler::MessageHandler, message::Message};

pub(crate) struct Claimed<H, DB: InboxDatabase>(pub(crate) H, pub(crate) Inbox<DB>);

impl<H: MessageHandler, DB: InboxDatabase> Execute for Claimed<H, DB> {
    fn one<'a>(&'a self, message: &'a Message, call: &'a Call) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            let store = Store::new(&self.1, message, &[], call);
            let Some((open, id)) = store.open(message).await? else { return Ok(Done::Skipped) };
            let claim = store.step(store.steps.claim(open, &id)).await?;
            let outcome = tokio::select! {
                biased;
                outcome = call.plain(&self.0, message) => outcome,
                lost = claim.keep() => return Err(failure_of(lost)),
            };
            let written = match &outcome {
                Ok(_) => store.bounded(claim.complete()).await,
                Err((_, error)) => store.bounded(claim.fail(&error.to_string())).await,
            };
            written?.map_err(failure_of)?;
            if matches!(outcome, Err((Setback::Failed, _))) {
                store.resume_wait(message, &id).await;
            }
            outcome
        })
    }

    fn pool(&self) -> Option<PoolId> {
        Some(PoolId::of(&self.1))
    }

    fn mark_dead<'a>(&'a self, message: &'a Message, call: &'a Call) -> BoxFuture<'a, Outcome> {
        Box::pin(mark_dead(&self.1, message, call))
    }
}

fn failure_of(error: ClaimError) -> Failure {
    let setback = if matches!(error, ClaimError::Lost { .. }) { Setback::Held } else { Setback::Inbox };
    (setback, HandlerError::new(error).class("inbox"))
}
