//! The error of a handler keeps its meaning on its way through the errors of the inbox and the outbox.

use std::time::Duration;

use keylane::{HandlerError, TransactionError};
use keylane_inbox::{OnceError, ProcessError, RedisInboxError};

#[derive(Debug, thiserror::Error)]
#[error("the card was declined")]
struct Declined(#[source] std::io::Error);

fn declined() -> HandlerError {
    let error = Declined(std::io::Error::other("insufficient funds"));
    HandlerError::permanent(error).class("card").retry_after(Duration::from_secs(7))
}

#[test]
fn class_delay_and_cause_survive_every_wrapper() {
    let in_anyhow = || anyhow::Error::from(declined()).context("billing");
    let wrapped: [HandlerError; 7] = [
        OnceError::Work(declined()).into(),
        ProcessError::Once(OnceError::Work(declined())).into(),
        RedisInboxError::Work(declined()).into(),
        TransactionError::Work(declined()).into(),
        TransactionError::Work(OnceError::Work(declined())).into(),
        OnceError::Work(in_anyhow()).into(),
        HandlerError::from_anyhow(anyhow::Error::from(OnceError::Work(declined())).context("billing")),
    ];
    for error in wrapped {
        assert_eq!(error.fault(), declined().fault(), "{error}");
        assert!(
            error.text(1_000).ends_with("the card was declined: insufficient funds"),
            "{}",
            error.text(1_000)
        );
    }
}

#[test]
fn other_errors_of_the_inbox_stay_ordinary() {
    let _shown = declined().to_string();
    let error = HandlerError::from(OnceError::<HandlerError>::Ended);
    assert_eq!(error.fault(), HandlerError::new("ordinary").fault());
}
