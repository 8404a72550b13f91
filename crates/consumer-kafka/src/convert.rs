//! Converts the error of a `#[message_handler]` function like that of an outbox handler.

#![expect(clippy::wrong_self_convention, reason = "method lookup by reference is what chooses the trait")]

use keylane::HandlerError;
pub use keylane::handler::convert::*;

/// The function returned a type that is no error, but converts into a [`HandlerError`].
pub trait ViaInto {
    /// The result of that conversion.
    fn into_handler_error(&self) -> HandlerError;
}

impl<E: Into<HandlerError>> ViaInto for std::cell::RefCell<Option<E>> {
    fn into_handler_error(&self) -> HandlerError {
        self.take().map_or_else(|| HandlerError::new("error already converted"), E::into)
    }
}
