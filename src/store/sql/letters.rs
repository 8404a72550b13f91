//! Writes dead letters. Those that arrive during a write share the next statement, so that a burst of failures does
//! not queue for one round trip each.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;
use uuid::Uuid;

use super::{
    SqlStore,
    driver::{Driver, Value},
    reused_ids::of_events,
    statements::{filled, list},
};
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

type Waiting = (Letter, oneshot::Sender<Result<(), StoreError>>);

/// The dead letters that wait for a statement.
#[derive(Default)]
pub(super) struct Letters {
    waiting: Mutex<Vec<Waiting>>,
    /// Held by the caller that writes for all.
    turn: tokio::sync::Mutex<()>,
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
}

impl<D: Driver> SqlStore<D> {
    pub(super) async fn write_letter(&self, letter: Letter) -> Result<(), StoreError> {
        let (caller, mut result) = oneshot::channel();
        self.letters.waiting().push((letter.clone(), caller));
        let shared = loop {
            tokio::select! {
                biased;
                result = &mut result => break result,
                _turn = self.letters.turn.lock() => self.write_waiting_letters().await,
            }
        };
        if let Ok(result) = shared {
            return result;
        }
        // The statement was cancelled with its caller, or one of its letters was refused.
        let _turn = self.letters.turn.lock().await;
        let letter = [letter];
        match self.copy_letters(&letter, str::to_owned).await {
            // Another process has just taken the id, for this record or for another one.
            Err(StoreError { class: ErrorClass::Duplicate, .. }) => {
                self.copy_letters(&letter, str::to_owned).await
            }
            Err(StoreError { class: ErrorClass::Record, .. }) => self.copy_letters(&letter, in_ascii).await,
            copied => copied,
        }
    }

    /// Callers that are told nothing write their own letters.
    async fn write_waiting_letters(&self) {
        let (letters, callers): (Vec<_>, Vec<_>) = self.letters.take().into_iter().unzip();
        if letters.is_empty() {
            return;
        }
        let error = self.copy_letters(&letters, str::to_owned).await.err();
        let of_one = [ErrorClass::Duplicate, ErrorClass::Record, ErrorClass::Refused];
        if error.as_ref().is_some_and(|error| of_one.contains(&error.class)) {
            return;
        }
        for caller in callers {
            let error =
                error.as_ref().map(|error| StoreError::new(error.call, error.class, error.line.clone()));
            drop(caller.send(error.map_or(Ok(()), Err)));
        }
    }

    async fn copy_letters(&self, letters: &[Letter], text: fn(&str) -> String) -> Result<(), StoreError> {
        let columns: [&(dyn Fn(&DeadLetterCause) -> Option<Value> + Sync); 5] = [
            &|cause| Some(i64::from(cause.attempts).into()),
            &|cause| Some(text(&cause.target).into()),
            &|cause| Some(text(&cause.error).into()),
            &|cause| cause.class.as_deref().map(|class| text(class).into()),
            &|cause| Some(cause.kind.into()),
        ];
        let mut values = Vec::new();
        let given = columns.map(|column| {
            let cases = letters.iter().map(|Letter { id, cause, .. }| match column(cause) {
                Some(value) => {
                    values.push(value);
                    format!("WHEN {id} THEN {} ", D::DIALECT.parameter(values.len()))
                }
                None => format!("WHEN {id} THEN NULL "),
            });
            format!("CASE r.id {}END", String::from_iter(cases))
        });
        let events: Option<Vec<Uuid>> = letters.iter().map(|letter| letter.event).collect();
        let ids = ("{ids}", list(letters.iter().map(|letter| letter.id)));
        let lists = [("{given}", given.join(", ")), ids, of_events::<D>(events.as_deref())];
        let sql = filled(&self.sql.copy_to_dead_letters, &lists).into();
        self.write("copy to dead letters", &sql, values).await.map(drop)
    }
}

/// A text in a form that every database encoding can store, cut to 1,000 bytes.
fn in_ascii(text: &str) -> String {
    let escaped =
        |c: char| if matches!(c, ' '..='~') { c.to_string() } else { c.escape_default().to_string() };
    let mut ascii: String = text.chars().map(escaped).collect();
    ascii.truncate(1_000);
    ascii
}
