//! The queue of dead letters. Those that arrive during a write share the next statement, so that a burst of failures does
//! not queue for one round trip each.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;
use uuid::Uuid;

use crate::{
    model::record::RecordId,
    store::{DeadLetterCause, ErrorClass, StoreError},
};

/// The most dead letters per statement. Each binds five values.
const PER_STATEMENT: usize = 256;

/// A record to copy to the dead letters.
#[derive(Clone)]
pub(super) struct Letter {
    pub(super) id: RecordId,
    pub(super) event: Option<Uuid>,
    pub(super) cause: DeadLetterCause,
}

type Written = Result<(), StoreError>;
type Waiting = (Letter, oneshot::Sender<Written>);

/// The dead letters that wait for a statement.
#[derive(Default)]
pub(super) struct Letters {
    waiting: Mutex<Vec<Waiting>>,
    /// Held during a write, so that no write spends its time limit behind others.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl Letters {
    fn waiting(&self) -> MutexGuard<'_, Vec<Waiting>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The oldest letters whose callers still wait.
    fn take(&self) -> Vec<Waiting> {
        let mut waiting = self.waiting();
        waiting.retain(|(_, caller)| !caller.is_closed());
        let count = waiting.len().min(PER_STATEMENT);
        waiting.drain(..count).collect()
    }

    /// Has the letter written together with the others that wait, by this caller's `write` or by another's. Returns
    /// `None` if it must be written alone: the statement was cancelled with its caller, or a letter was refused.
    pub(super) async fn together<F>(
        &self,
        letter: Letter,
        write: impl Fn(Vec<Letter>) -> F,
    ) -> Option<Written>
    where
        F: Future<Output = Written>,
    {
        let (caller, mut result) = oneshot::channel();
        self.waiting().push((letter, caller));
        loop {
            let _turn = tokio::select! {
                biased;
                result = &mut result => return result.ok(),
                turn = self.turn.lock() => turn,
            };
            let (letters, callers): (Vec<_>, Vec<_>) = self.take().into_iter().unzip();
            let error = if letters.is_empty() { None } else { write(letters).await.err() };
            let of_one = [ErrorClass::Duplicate, ErrorClass::Record, ErrorClass::Refused];
            if error.as_ref().is_some_and(|error| of_one.contains(&error.class)) {
                continue;
            }
            for caller in callers {
                let copy = |error: &StoreError| StoreError::new(error.call, error.class, error.line.clone());
                drop(caller.send(error.as_ref().map(copy).map_or(Ok(()), Err)));
            }
        }
    }
}
