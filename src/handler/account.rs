//! How a handler names the account whose rate limits its call.

use std::{sync::Arc, time::Duration};

use super::{calls::BoxFuture, error::HandlerError};
use crate::{model::record::Delivery, rules::rate::Rate};

const LONGEST_NAME_BYTES: usize = 255;
/// Rarer calls are a job for a periodic event.
pub(super) const LONGEST_INTERVAL: Duration = Duration::from_secs(86_400);

/// The accounts of an instance, as one handler sees them.
pub(crate) trait Throttle: Send + Sync {
    /// Returns once the record has a turn.
    ///
    /// # Errors
    /// The record must wait in the table, or the handler cannot have accounts.
    fn turn<'a>(
        &'a self,
        account: &'a str,
        rate: Rate,
        delivery: &'a Delivery,
    ) -> BoxFuture<'a, Result<(), HandlerError>>;
}

tokio::task_local! {
    pub(crate) static ACCOUNTS: Arc<dyn Throttle>;
}

impl Delivery {
    /// Keeps the calls for one account, such as a shop or a carrier, within its rate. The limit holds across all replicas, and
    /// for all handlers that give the same name. Call this once, just before sending and outside any transaction, in the task of
    /// the handler and not on a clone.
    ///
    /// ```
    /// use keylane::{Delivery, HandlerError, handler::Rate};
    ///
    /// async fn book(carrier: u64, limit: u32, delivery: &Delivery) -> Result<(), HandlerError> {
    ///     delivery.sends_at(&format!("carrier/{carrier}"), Rate::per_second(limit)).await?;
    ///     // Call the carrier here.
    ///     Ok(())
    /// }
    /// ```
    ///
    /// The account is also the call's [destination](Self::sends_to), so it has its own circuit behind a breaker. The helpers of
    /// [`testing`](crate::testing) check the arguments, but do not wait.
    ///
    /// # Errors
    /// Return the error. If it is not the record's turn, or the account's circuit is open, the record keeps its place in its
    /// key and no attempt counts. It is an ordinary failure if the name is empty or has over 255 bytes, if the rate has less than
    /// one call a day, or if the handler is transactional.
    pub async fn sends_at(&self, account: &str, rate: Rate) -> Result<(), HandlerError> {
        let refuse = |problem: &str| {
            // The mistake says nothing about the target, so it must open no circuit.
            self.sends_nothing();
            Err(HandlerError::new(format!("sends_at: {problem}")))
        };
        if let Some(problem) = problem(account, rate) {
            return refuse(&problem);
        }
        self.sends_to(account)?;
        match ACCOUNTS.try_with(Arc::clone) {
            Ok(accounts) => {
                self.destination.set_rated();
                accounts.turn(account, rate, self).await.inspect_err(|_| self.sends_nothing())
            }
            Err(_) if self.destination.is_of_test() => Ok(()),
            Err(_) => refuse("call it in the task of an outbox handler, not in a spawned task or a consumer"),
        }
    }
}

/// It does not quote the name, which comes from the user's data and would be logged.
fn problem(account: &str, rate: Rate) -> Option<String> {
    if !(1..=LONGEST_NAME_BYTES).contains(&account.len()) {
        let bytes = account.len();
        Some(format!(
            "the name has {bytes} bytes, but must have 1 to {LONGEST_NAME_BYTES}; use the account's id"
        ))
    } else if let Some(problem) = rate.problem() {
        Some(format!("the {problem}; correct the account's limit"))
    } else {
        let interval = rate.interval();
        (interval > LONGEST_INTERVAL)
            .then(|| format!("the rate has a call every {interval:?}, but must have at least one a day"))
    }
}
