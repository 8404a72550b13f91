//! Adding context to a [`HandlerError`], directly or through `anyhow`.

use std::fmt::Display;

use super::{HandlerError, Source};

impl HandlerError {
    /// Puts a description in front of the error's text. Its effect on retries stays the same.
    ///
    /// ```
    /// # use keylane::HandlerError;
    /// let error = HandlerError::permanent("card declined").context("billing");
    /// assert_eq!(error.text(100), "billing: card declined");
    /// assert!(error.fault().permanent);
    /// ```
    #[must_use]
    pub fn context(mut self, context: impl Display) -> Self {
        let described = Described { context: context.to_string(), source: self.0.source.0.take() };
        self.0.source = Source(Some(Box::new(described)));
        self
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{context}")]
struct Described {
    context: String,
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

/// Lets a handler that returns `anyhow::Result` use `?` and `into` on a [`HandlerError`].
/// [`HandlerError::from_anyhow`] finds it again.
impl From<HandlerError> for anyhow::Error {
    fn from(error: HandlerError) -> Self {
        Self::msg(error)
    }
}
