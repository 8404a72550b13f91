//! Finds a [`HandlerError`] inside another error.
//!
//! `HandlerError` does not implement `Error`, or `?` could not convert every error into it. So it is never a `source`, and
//! a generic wrapper from a crate that this one does not know cannot be downcast. But a wrapper shows the inner error in its
//! message, and `HandlerError` takes note of being shown while the wrapper is formatted here.

use std::cell::Cell;

use super::{HandlerError, Meaning, Source, text_of};

enum Search {
    Off,
    On,
    Found(Meaning, Vec<String>),
}

thread_local! {
    static SEARCH: Cell<Search> = const { Cell::new(Search::Off) };
}

/// The meaning and the causes of the first `HandlerError` that this error or one of its causes shows.
pub(super) fn within(source: &Source) -> Option<(Meaning, Vec<String>)> {
    let outer = SEARCH.try_with(|search| search.replace(Search::On)).ok()?;
    source.errors().map(text_of).for_each(drop);
    match SEARCH.replace(outer) {
        Search::Found(meaning, causes) => Some((meaning, causes)),
        Search::Off | Search::On => None,
    }
}

pub(super) fn shown(error: &HandlerError) {
    // The search is off while the causes are formatted, because they may show further errors.
    let _ = SEARCH.try_with(|search| {
        let next = match search.replace(Search::Off) {
            Search::On => Search::Found(error.0.meaning.clone(), error.chain()),
            other => other,
        };
        search.set(next);
    });
}
