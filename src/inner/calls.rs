//! Calls of the user's code, for the consumer.

use std::{error::Error, time::Duration};

use crate::{
    handler::{self, BoxFuture, FailureKind, HandlerError},
    support::wake,
};

/// Makes a call within a time limit.
///
/// # Errors
/// The call has timed out or panicked.
pub fn guarded<'a, T>(
    timeout: Duration,
    call: BoxFuture<'a, T>,
) -> impl Future<Output = Result<T, HandlerError>> + Send {
    handler::guarded(timeout, || call)
}

/// Runs a task so that it is not delayed when another task blocks its thread.
pub fn unhindered<T>(task: impl Future<Output = T>) -> impl Future<Output = T> {
    wake::unhindered(task)
}

/// The error that a handler returned, and its causes.
pub fn causes(error: &HandlerError) -> impl Iterator<Item = &(dyn Error + 'static)> {
    error.errors()
}

/// Whether the error has [`HandlerError::unless_target_works`].
pub fn is_refutable(error: &HandlerError) -> bool {
    error.is_refutable()
}

/// The error for a payload that another build may be able to decode.
pub fn undecodable(problem: String) -> HandlerError {
    HandlerError::of_kind(FailureKind::Decode, problem)
}

/// The error with another text, and the same meaning for its record.
pub fn with_text(error: HandlerError, text: String) -> HandlerError {
    error.with_text(text)
}
