//! How a handler names the accounts whose rates limit its call.

use std::{cell::Cell, fmt, sync::Arc, time::Duration};

use super::{
    calls::BoxFuture,
    error::{FailureKind, HandlerError},
};
use crate::{
    model::record::{Delivery, RecordId},
    rules::{
        rate::Rate,
        retry::{OnUndecodable, RetryPolicy},
    },
};

const LONGEST_NAME_BYTES: usize = 255;
const MOST_LIMITS: usize = 8;
/// Rarer calls are a job for a periodic event.
pub(super) const LONGEST_INTERVAL: Duration = Duration::from_secs(86_400);

/// The accounts of an instance, as one handler sees them.
pub(crate) trait Throttle: Send + Sync {
    /// Returns once the record has a turn of each.
    ///
    /// # Errors
    /// The record must wait in the table, or the handler cannot have accounts.
    fn turns<'a>(
        &'a self,
        limits: &'a [(&'a str, Rate)],
        delivery: &'a Delivery,
    ) -> BoxFuture<'a, Result<(), HandlerError>>;

    /// Tells the test helper that runs the handler, if one does.
    fn misused(&self, misuse: Misuse);
}

/// A mistake in a handler's code. A deferral restarts the handler, which would repeat its earlier requests without end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Misuse {
    Twice,
    InBatch,
    RepeatedName,
}

impl fmt::Display for Misuse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Twice => {
                "sends_at: it was called twice for one delivery; pass several limits to sends_at_all, and send a second \
                 request from an event of its own"
            }
            Self::InBatch => {
                "sends_at: a batch handler cannot wait for a rate; handle one event per call, or use shared_rate"
            }
            Self::RepeatedName => {
                "sends_at_all: a name is repeated; give each limit its own, such as shop/7/second and shop/7/day"
            }
        })
    }
}

impl Misuse {
    /// The record waits for another build, whatever the handler's policy does with undecodable ones.
    pub(crate) fn error(self) -> HandlerError {
        let waits = RetryPolicy::default().undecodable(OnUndecodable::Wait);
        HandlerError::of_kind(FailureKind::Decode, self.to_string()).with_policy(waits.into())
    }
}

/// What the calls of one run have asked. It is not kept in the delivery or the error, which a handler can clone and wrap.
pub(crate) struct Asked {
    throttle: Arc<dyn Throttle>,
    is_batch: Cell<bool>,
    /// The record of the last call that has asked.
    last: Cell<Option<RecordId>>,
    misuse: Cell<Option<Misuse>>,
}

tokio::task_local! {
    static ASKED: Asked;
}

impl Asked {
    /// Lets [`Delivery::sends_at`] ask these accounts during the calls.
    pub(crate) fn scope<F: Future>(
        throttle: Arc<dyn Throttle>,
        is_batch: bool,
        calls: F,
    ) -> impl Future<Output = F::Output> {
        ASKED.scope(
            Self { throttle, is_batch: is_batch.into(), last: Cell::default(), misuse: Cell::default() },
            calls,
        )
    }

    /// Whether the call of this record has asked for a turn.
    pub(crate) fn by(record: RecordId) -> bool {
        ASKED.try_with(|asked| asked.last.get() == Some(record)).unwrap_or(false)
    }

    /// The misuse of the last call of this record.
    pub(crate) fn misuse_of(record: RecordId) -> Option<Misuse> {
        let is_meant = |asked: &Self| asked.is_batch.get() || asked.last.get() == Some(record);
        ASKED.try_with(|asked| asked.misuse.get().filter(|_| is_meant(asked))).ok().flatten()
    }

    /// A fallback is a call of its own, with one record. Returns its misuse too.
    pub(crate) async fn anew<F: Future>(record: RecordId, fallback: F) -> (F::Output, Option<Misuse>) {
        let call = async { (fallback.await, Self::misuse_of(record)) };
        match ASKED.try_with(|asked| Arc::clone(&asked.throttle)) {
            Ok(throttle) => Self::scope(throttle, false, call).await,
            Err(_) => call.await,
        }
    }

    fn add(&self, record: RecordId, found: Option<Misuse>) -> Result<Arc<dyn Throttle>, Misuse> {
        let is_second = self.last.replace(Some(record)) == Some(record);
        let misuse =
            self.is_batch.get().then_some(Misuse::InBatch).or(found).or(is_second.then_some(Misuse::Twice));
        self.misuse.set(misuse);
        misuse
            .inspect(|misuse| self.throttle.misused(*misuse))
            .map_or_else(|| Ok(Arc::clone(&self.throttle)), Err)
    }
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
    /// Within a replica, the turns go round among the account's handlers and tenants, and within each to the key that has waited
    /// longest. A handler's latest limit applies, and if handlers disagree, the stricter one.
    ///
    /// The account is also the call's [destination](Self::sends_to), so it has its own circuit behind a breaker. The helpers of
    /// [`testing`](crate::testing) check the call, but do not wait.
    ///
    /// # Errors
    /// Return the error. If it is not the record's turn, or the account's circuit is open, the record keeps its place in its
    /// key and no attempt counts. The handler runs again from its start.
    ///
    /// A second call for one delivery is refused, and so is any in a batch handler. The record then waits for another build.
    ///
    /// It is an ordinary failure if the name is empty or has over 255 bytes, if the rate has less than one call a day, or if the
    /// handler is transactional.
    pub async fn sends_at(&self, account: &str, rate: Rate) -> Result<(), HandlerError> {
        self.sends_at_all(&[(account, rate)]).await
    }

    /// Like [`sends_at`](Self::sends_at), for a request that counts against up to eight limits. The first name is the call's
    /// destination.
    ///
    /// ```
    /// use std::time::Duration;
    /// use keylane::{Delivery, HandlerError, handler::Rate};
    ///
    /// async fn text(delivery: &Delivery) -> Result<(), HandlerError> {
    ///     let daily = Rate::new(10_000, Duration::from_hours(24));
    ///     delivery.sends_at_all(&[("sms/second", Rate::per_second(5)), ("sms/day", daily)]).await?;
    ///     // Send the text here.
    ///     Ok(())
    /// }
    /// ```
    ///
    /// A call keeps its turns for up to a second while it waits for the others, so it can be late for them. A limit with a
    /// period under a minute can thus be exceeded by a fifth, plus one call per replica, unless it has the shortest period.
    ///
    /// # Errors
    /// As there. A repeated name is refused like a second call.
    pub async fn sends_at_all(&self, limits: &[(&str, Rate)]) -> Result<(), HandlerError> {
        let turns = self.take_turns(limits).await;
        // Neither a mistake nor a wait says anything about the target, so it must open no circuit.
        turns.inspect_err(|_| self.sends_nothing())
    }

    async fn take_turns(&self, limits: &[(&str, Rate)]) -> Result<(), HandlerError> {
        let refuse = |problem: &str| Err(HandlerError::new(format!("sends_at: {problem}")));
        let Some((destination, _)) = limits.first().filter(|_| limits.len() <= MOST_LIMITS) else {
            return refuse(&format!(
                "the list has {} limits, but must have 1 to {MOST_LIMITS}",
                limits.len()
            ));
        };
        if let Some(problem) = limits.iter().find_map(|(account, rate)| problem(account, *rate)) {
            return refuse(&problem);
        }
        let is_repeated = |at: usize| limits[..at].iter().any(|(name, _)| *name == limits[at].0);
        let found = (1..limits.len()).any(is_repeated).then_some(Misuse::RepeatedName);
        match ASKED.try_with(|asked| asked.add(self.id, found)) {
            Ok(added) => {
                let throttle = added.map_err(Misuse::error)?;
                self.sends_to(destination)?;
                let turns = throttle.turns(limits, self).await;
                // A transactional handler is refused, and its run may call it again for this record.
                if turns.as_ref().is_err_and(|error| error.postponed().is_none()) {
                    ASKED.try_with(|asked| asked.last.take()).ok();
                }
                turns
            }
            Err(_) if self.destination.is_of_test() => {
                let misuse = found.or(self.destination.asks_again().then_some(Misuse::Twice));
                misuse.map_or_else(|| self.sends_to(destination), |misuse| Err(misuse.error()))
            }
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
