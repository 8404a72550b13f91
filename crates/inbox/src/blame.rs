//! Finds an error of an inbox inside a handler's error.
//!
//! These errors are generic, so they cannot be downcast, and this crate does not know `HandlerError`. But wrappers show
//! their causes, and an error takes note of being shown, as `HandlerError` itself does.

use std::{cell::Cell, fmt};

/// Who has caused an error of an inbox. It is formatted as nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blame {
    /// The message or its work.
    Work,
    /// Another consumer, which holds the message.
    Holder,
    /// The database or Redis.
    Store,
}

thread_local! {
    static FIRST_SHOWN: Cell<Option<Blame>> = const { Cell::new(None) };
}

impl Blame {
    /// The blame of the first inbox error that `format` shows.
    pub fn of(format: impl FnOnce() -> String) -> Self {
        FIRST_SHOWN.set(None);
        format();
        FIRST_SHOWN.take().unwrap_or(Self::Work)
    }

    pub(crate) fn store_if(is_retryable: &bool) -> Self {
        if *is_retryable { Self::Store } else { Self::Work }
    }
}

impl fmt::Display for Blame {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        FIRST_SHOWN.set(FIRST_SHOWN.get().or(Some(*self)));
        Ok(())
    }
}
