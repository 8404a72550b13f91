//! Waiting until the records of a key are done.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::{Admin, Explanation, Reason};
use crate::{
    model::record::RecordId,
    store::{KeySearch, KeyState, StoreError},
    support::report::debug_as_display,
};

/// How many records of a partition each check reads at most, as [`Admin::explain_key`] does.
const SEARCHED: usize = 1_000;
/// The pause between two checks doubles from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));
/// Explaining takes many statements, and most keys settle before the first time.
const EXPLAIN_AFTER: Duration = Duration::from_millis(100);
const EXPLAIN_EVERY: Duration = Duration::from_secs(1);
/// How long the last check may run beyond the timeout. Cancelling it costs a connection.
const GRACE: Duration = Duration::from_secs(1);
/// Longer timeouts are cut to this, which every clock can add.
const LONGEST: Duration = Duration::from_secs(365 * 86_400);

/// Why [`Outbox::settled`](crate::Outbox::settled) has stopped waiting.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SettledError {
    /// Waiting would not help: a record has failed, its handler is paused, or no worker can handle it.
    #[error("the key is blocked: {}", advice(.0))]
    Blocked(Box<Explanation>),
    /// The timeout has passed.
    #[error(
        "the key has not settled within {} ms: {}",
        .timeout.as_millis(),
        .waiting.first().map_or_else(|| "the database gave no reason in time".to_owned(), advice)
    )]
    #[non_exhaustive]
    TimedOut {
        /// The timeout as given.
        timeout: Duration,
        /// What the key was waiting for.
        waiting: Vec<Explanation>,
    },
    /// The database failed in a way that a retry would not fix, or until the timeout.
    #[error(transparent)]
    Store(#[from] StoreError),
}

debug_as_display!(SettledError);

fn advice(Explanation { message, remedy, .. }: &Explanation) -> String {
    remedy.as_ref().map_or_else(|| message.clone(), |remedy| format!("{message} See `{remedy}`."))
}

impl Admin {
    /// `horizon` is how far ahead a retry or the end of a claim is expected to lie.
    pub(crate) async fn settled(
        &self,
        key: &str,
        timeout: Duration,
        horizon: Duration,
    ) -> Result<(), SettledError> {
        let search = KeySearch { key, up_to: RecordId::MAX, limit: SEARCHED, horizon: horizon.min(LONGEST) };
        let waited = tokio::time::timeout(timeout.min(LONGEST) + GRACE, self.poll_key(search, timeout)).await;
        waited.unwrap_or(Err(SettledError::TimedOut { timeout, waiting: Vec::new() }))
    }

    async fn poll_key(&self, mut search: KeySearch<'_>, timeout: Duration) -> Result<(), SettledError> {
        let began = Instant::now();
        let (deadline, mut explain_at, mut pause) =
            (began + timeout.min(LONGEST), began + EXPLAIN_AFTER, PAUSES.0);
        loop {
            let now = Instant::now();
            let (is_last, explains) = (now >= deadline, now >= deadline.min(explain_at));
            match self.check_key(&mut search, explains).await {
                Ok(None) => return Ok(()),
                Ok(Some(waiting)) if is_last => return Err(SettledError::TimedOut { timeout, waiting }),
                Ok(Some(_)) => {}
                Err(SettledError::Store(error)) if error.class.may_pass() && !is_last => {}
                Err(error) => return Err(error),
            }
            if explains {
                explain_at = Instant::now() + EXPLAIN_EVERY;
            }
            sleep_until(deadline.min(Instant::now() + pause)).await;
            pause = (2 * pause).min(PAUSES.1);
        }
    }

    /// `None` if the key has settled; otherwise what it waits for, if `explains`.
    async fn check_key(
        &self,
        search: &mut KeySearch<'_>,
        explains: bool,
    ) -> Result<Option<Vec<Explanation>>, SettledError> {
        let state = self.store.key_state(*search).await?;
        // Records that are scheduled after the first check must not prolong the wait.
        if search.up_to == RecordId::MAX {
            search.up_to = state.last_id;
        }
        if !state.has_work && !state.is_partial {
            return Ok(None);
        }
        if !explains {
            return Ok(Some(Vec::new()));
        }
        let mut waiting = self.explain_key(search.key).await?;
        // The reason may have gone away while it was being read.
        if waiting.is_empty()
            && !self.store.key_state(*search).await.map(|now| now.has_work || now.is_partial)?
        {
            return Ok(None);
        }
        waiting.retain(|found| is_awaited(found, state));
        match waiting.iter().position(|found| blocks(found, search.up_to)) {
            Some(at) => Err(SettledError::Blocked(Box::new(waiting.swap_remove(at)))),
            None => Ok(Some(waiting)),
        }
    }
}

/// A failed record that does not block its key is done, and an event for later is not waited for.
fn is_awaited(found: &Explanation, state: KeyState) -> bool {
    match found.reason {
        Reason::Failed => found.record == state.blocked_by,
        reason => reason != Reason::Delayed,
    }
}

fn blocks(found: &Explanation, up_to: RecordId) -> bool {
    match found.reason {
        Reason::Failed | Reason::BehindFailed | Reason::Unroutable | Reason::Undecodable => true,
        Reason::Paused => found.record.is_none_or(|id| id <= up_to),
        _ => false,
    }
}
