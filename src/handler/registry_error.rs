//! What can be wrong with the handlers given to a builder.

/// An error in the handlers given to a builder.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RegistryError {
    /// Two handlers have the same id.
    #[error("handler id {id:?} is used twice; ids are stored with records, so each must be unique")]
    DuplicateHandler {
        /// The handler id.
        id: String,
    },
    /// A handler id or record type is empty, too long, or has a character that is not allowed.
    #[error(
        "{what} {name:?} is not valid: it needs 1 to 128 bytes of letters, digits and . _ - : / (it has {length})"
    )]
    Name {
        /// `handler id`, `alias`, `group` or `record type`.
        what: &'static str,
        /// The name as given.
        name: String,
        /// The length in bytes.
        length: usize,
    },
    /// Two Rust types have the same record type.
    #[error("record type {record_type:?} is declared twice, by {first} and by {second}; rename one of them")]
    DuplicateEvent {
        /// The record type.
        record_type: String,
        /// One Rust type.
        first: &'static str,
        /// The other Rust type.
        second: &'static str,
    },
    /// A handler needs a shared value that the builder does not have.
    #[error("handler {handler:?} needs State<{state}>, but the builder was given none: add .state(value)")]
    MissingState {
        /// The id of the handler, also for its fallback handler.
        handler: String,
        /// The Rust type of the value.
        state: &'static str,
    },
    /// A fallback handler names a handler that is not registered.
    #[error("fallback handler of {of:?}: there is no handler with that id")]
    UnknownHandler {
        /// The handler id that it names.
        of: String,
    },
    /// A handler has two fallback handlers.
    #[error("handler {of:?} has two fallback handlers; keep one")]
    DuplicateFallback {
        /// The handler id, or `every handler` for the default.
        of: String,
    },
    /// A transactional handler was written for another database.
    #[error("handler {handler:?} takes a transaction of {wanted}, but this outbox is on {database}")]
    WrongDatabase {
        /// The handler id.
        handler: String,
        /// The database that the handler was written for.
        wanted: &'static str,
        /// The database of the outbox.
        database: &'static str,
    },
    /// An option of a handler is out of range.
    #[error("handler {handler:?}: {problem}")]
    Option {
        /// The handler id.
        handler: String,
        /// The problem, as a sentence.
        problem: String,
    },
}
