//! The user's error inside a `HandlerError`, guarded against its panics.

use std::error::Error;

use crate::support::unwind::caught;

/// The longest chain of causes that is read, because an error may name itself as its source.
const CHAIN_LIMIT: usize = 32;

/// An error of the user. Its text, its causes and its drop may panic.
pub(super) struct Source(pub(super) Option<Box<dyn Error + Send + Sync>>);

impl Source {
    pub(super) fn error(&self) -> Option<&(dyn Error + 'static)> {
        self.0.as_deref().map(|error| error as &(dyn Error + 'static))
    }

    /// The error and its causes.
    pub(super) fn errors(&self) -> impl Iterator<Item = &(dyn Error + 'static)> {
        let errors = std::iter::successors(self.error(), |error| caught(|| (*error).source()).ok().flatten());
        errors.take(1 + CHAIN_LIMIT)
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        let error = self.0.take();
        // The result of the drop does not matter.
        let _ = caught(move || drop(error));
    }
}

pub(super) fn text_of(error: &(dyn Error + 'static)) -> String {
    caught(|| error.to_string()).unwrap_or_else(|panic| format!("(the text of the error {panic})"))
}
