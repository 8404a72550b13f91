//! Waiting until the records of a key are done.

use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Admin, Explanation, Reason};
use crate::{
    model::record::{self, RecordId},
    state::waiters::Waiters,
    store::{KeyState, StoreError},
    support::report::debug_as_display,
};

/// The pause between two checks doubles from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(40));
/// Explaining takes many statements, and most keys settle before the first time.
const EXPLAIN_AFTER: Duration = Duration::from_millis(100);
const EXPLAIN_EVERY: Duration = Duration::from_secs(1);
/// The pause between the explanations of all waiters, in multiples of the time that the last one took.
const PAUSE_PER_EXPLANATION: u32 = 4;
/// How long the last check may run beyond the timeout. Cancelling it costs a connection.
const GRACE: Duration = Duration::from_secs(1);
/// Longer timeouts are cut to this, which every clock can add.
const LONGEST: Duration = Duration::from_secs(365 * 86_400);

/// Why [`Outbox::settled`](crate::Outbox::settled) has stopped waiting.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SettledError {
    /// Waiting would not help: a record has failed or is in slow retries, its handler is paused, or no worker can
    /// handle it.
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
    pub(crate) async fn settled(
        &self,
        key: &str,
        timeout: Duration,
        waiters: &Waiters,
    ) -> Result<(), SettledError> {
        let began = Instant::now();
        let (deadline, explain_at) = (began + timeout.min(LONGEST), began + EXPLAIN_AFTER);
        let wait = Wait { admin: self, waiters, key, up_to: None, deadline, explain_at, reasons: Vec::new() };
        let waited = timeout_at(deadline + GRACE, wait.run(timeout)).await;
        waited.unwrap_or(Err(SettledError::TimedOut { timeout, waiting: Vec::new() }))
    }
}

/// One call of `settled`.
struct Wait<'a> {
    admin: &'a Admin,
    waiters: &'a Waiters,
    key: &'a str,
    /// The last id at the first check. Records that are scheduled later must not prolong the wait.
    up_to: Option<RecordId>,
    deadline: Instant,
    explain_at: Instant,
    /// What the key was waiting for when it was last explained.
    reasons: Vec<Explanation>,
}

impl Wait<'_> {
    async fn run(mut self, timeout: Duration) -> Result<(), SettledError> {
        let mut pause = PAUSES.0;
        loop {
            let is_last = Instant::now() >= self.deadline;
            match self.has_settled(is_last).await {
                Ok(true) => return Ok(()),
                Ok(false) if is_last => {
                    return Err(SettledError::TimedOut { timeout, waiting: self.reasons });
                }
                Ok(false) => {}
                Err(SettledError::Store(error)) if error.class.may_pass() && !is_last => {}
                Err(error) => return Err(error),
            }
            sleep_until(self.deadline.min(Instant::now() + pause)).await;
            pause = (2 * pause).min(PAUSES.1);
        }
    }

    async fn has_settled(&mut self, is_last: bool) -> Result<bool, SettledError> {
        let Some(state) = self.work().await? else { return Ok(true) };
        if !self.explain(state, is_last).await? {
            return Ok(false);
        }
        match self.reasons.iter().position(|found| blocks(found, self.up_to)) {
            Some(at) => Err(SettledError::Blocked(Box::new(self.reasons.swap_remove(at)))),
            // The reason may have gone away while it was being read.
            None => Ok(self.reasons.is_empty() && self.work().await?.is_none()),
        }
    }

    /// The state of the key, unless it has settled.
    async fn work(&mut self) -> Result<Option<KeyState>, StoreError> {
        let (state, last_id) = self.waiters.state_of(self.key, &*self.admin.store).await?;
        let up_to = *self.up_to.get_or_insert(last_id);
        Ok((state.is_stopped || state.first.is_some_and(|first| first <= up_to)).then_some(state))
    }

    /// Reads the reasons, and returns whether it did. One key is explained at a time, and only a wait that is about to fail
    /// queues for its turn.
    async fn explain(&mut self, state: KeyState, is_last: bool) -> Result<bool, StoreError> {
        let (turn, now) = (&self.waiters.next_explanation, Instant::now());
        let turn = match now >= self.explain_at {
            is_due if is_last || is_due && state.blocked_by.is_some() => {
                timeout_at(self.deadline + GRACE / 2, turn.lock()).await.ok()
            }
            true => turn.try_lock().ok().filter(|next| next.is_none_or(|at| at <= now)),
            false => None,
        };
        let Some(mut next) = turn else { return Ok(false) };
        let began = Instant::now();
        let reasons = self.admin.explain_key(self.key).await;
        *next = Some(Instant::now() + began.elapsed() * PAUSE_PER_EXPLANATION);
        self.explain_at = Instant::now() + EXPLAIN_EVERY;
        self.reasons = reasons?;
        self.reasons.retain(|found| is_awaited(found, state));
        Ok(true)
    }
}

/// A failed record that does not block its key is done, and an event for later is not waited for.
fn is_awaited(found: &Explanation, state: KeyState) -> bool {
    match found.reason {
        Reason::Failed => found.record == state.blocked_by,
        reason => reason != Reason::Delayed,
    }
}

fn blocks(found: &Explanation, up_to: Option<RecordId>) -> bool {
    match found.reason {
        Reason::Failed | Reason::BehindFailed | Reason::Unroutable | Reason::Undecodable => true,
        // Once it is due, as after an operator's retry, its next call may succeed at any moment.
        Reason::Retrying => found.due_in.is_some() && found.wait == Some(record::Wait::SlowRetry),
        Reason::Paused => found.record <= up_to,
        _ => false,
    }
}
