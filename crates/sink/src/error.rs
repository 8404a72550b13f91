//! Errors, and what they mean for a record.

use std::{fmt::Display, time::Duration};

use keylane::HandlerError;

/// An invalid setting. The text contains no secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {problem}")]
#[non_exhaustive]
pub struct ConfigError {
    /// The name of the setting.
    pub setting: &'static str,
    /// What is wrong with it.
    pub problem: String,
}

impl ConfigError {
    /// An error about this setting.
    pub fn new(setting: &'static str, problem: impl Display) -> Self {
        Self { setting, problem: problem.to_string() }
    }
}

/// Why a message was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The broker is down, full or overloaded. No attempt is counted.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// The broker did not respond. No attempt is counted, and the connection is replaced.
    #[error("no response within the timeout")]
    TimedOut,
    /// The message can never be accepted. The record fails without a retry.
    #[error("rejected: {0}")]
    Rejected(String),
    /// The target is missing or forbidden. Behind a circuit breaker, that is an outage unless the target accepts other
    /// messages.
    #[error("{0}")]
    Failed(String),
    /// The broker reported an error without naming the message. The sink sends the message again by itself.
    #[error("one of the messages in flight failed")]
    Ambiguous,
    /// An earlier record of the key failed, or the batch ran out of time. No attempt is counted.
    #[error("deferred to the next batch")]
    Deferred,
    /// Two connections in a row have closed on this message alone. It counts only if the broker accepts other messages.
    #[error("the connection closes on this message: {0}")]
    ClosesConnection(String),
    /// The user lacks a permission that every message needs. No attempt is counted, and no message is suspected if the
    /// connection is closed for it.
    #[error("unavailable: {0}")]
    NotPermitted(String),
}

impl SendError {
    /// An outage with this cause.
    pub fn unavailable(cause: impl Display) -> Self {
        Self::Unavailable(cause.to_string())
    }

    pub(crate) fn into_handler_error(self, broker: &str, retry_after: Duration) -> HandlerError {
        let text = format!("{broker}: {self}");
        match self {
            Self::Rejected(_) => HandlerError::permanent(text).class(format!("{broker}-rejected")),
            Self::Failed(_) | Self::Ambiguous => HandlerError::new(text).class(broker.to_owned()),
            Self::ClosesConnection(_) => {
                HandlerError::new(text).class(broker.to_owned()).uncounted(retry_after).unless_target_works()
            }
            Self::Deferred => HandlerError::new(text).uncounted(Duration::ZERO),
            Self::Unavailable(_) | Self::TimedOut | Self::NotPermitted(_) => {
                HandlerError::new(text).class(format!("{broker}-unavailable")).uncounted(retry_after)
            }
        }
    }
}
