//! Converts the error of a `#[message_handler]` function. Method lookup on `&&&&Returned` picks the first
//! implementation below that applies.

use std::{error::Error, marker::PhantomData};

use keylane::{ClassifiedError, HandlerError};

/// The type of a returned error.
pub struct Returned<E>(PhantomData<E>);

impl<E> Returned<E> {
    /// The type of this error.
    pub fn of(_: &E) -> Self {
        Self(PhantomData)
    }
}

/// A way to convert an error.
pub trait Convert<E> {
    /// Converts it, keeping what it says about retries.
    fn convert_error(&self, error: E) -> HandlerError;
}

impl Convert<anyhow::Error> for &&&Returned<anyhow::Error> {
    fn convert_error(&self, error: anyhow::Error) -> HandlerError {
        HandlerError::from_anyhow(error)
    }
}

impl<E: ClassifiedError> Convert<E> for &&Returned<E> {
    fn convert_error(&self, error: E) -> HandlerError {
        HandlerError::classified(error)
    }
}

impl<E: Into<HandlerError>> Convert<E> for &Returned<E> {
    fn convert_error(&self, error: E) -> HandlerError {
        error.into()
    }
}

impl<E: Into<Box<dyn Error + Send + Sync>>> Convert<E> for Returned<E> {
    fn convert_error(&self, error: E) -> HandlerError {
        HandlerError::new(error)
    }
}
