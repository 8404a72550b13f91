//! What can go wrong, as values.

use std::time::Duration;

use crate::body::BoxError;

/// Why a store has not answered a guard.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The store refused the call, or could not be reached.
    #[error("web: {call}: {source}")]
    Store {
        /// The name of the call.
        call: &'static str,
        /// The error of its driver.
        source: BoxError,
    },
    /// The store has not answered in time. Whether the call was carried out is not known.
    #[error("web: {call}: no response within {limit:?}")]
    NoAnswer {
        /// The name of the call.
        call: &'static str,
        /// The limit.
        limit: Duration,
    },
    /// The store has a record that no guard of this version has written.
    #[error("web: {call}: the stored value is malformed or from an incompatible version: {problem}")]
    Answer {
        /// The name of the call.
        call: &'static str,
        /// What is wrong with the answer.
        problem: String,
    },
    /// The lease of a claim has ended, and another execution has its key. Roll the transaction back.
    #[error(
        "web: the key {key:?} belongs to another execution: the lease has expired; roll the transaction back"
    )]
    Lost {
        /// The idempotency key.
        key: String,
    },
    /// The connection is in no transaction that sqlx knows of, or the server has ended it.
    #[error(
        "web: the connection is in no transaction: begin one through sqlx, and return errors such as a deadlock, which end it"
    )]
    NoTransaction,
    /// The tables are missing, or are of another version.
    #[error("web: the schema version is {found}, but {needed} is required: run SqlStore::migrate")]
    Schema {
        /// The version of the tables; 0 if there are none.
        found: i64,
        /// The version that this build creates.
        needed: i64,
    },
}

/// The `call` of an error that came before any server could carry out the request.
pub(crate) const CONNECT: &str = "connect";

impl StoreError {
    /// False only if the call has certainly changed nothing.
    pub(crate) fn may_have_applied(&self) -> bool {
        #[cfg(feature = "redis")]
        if let Self::Store { source, .. } = self
            && let Some(error) = source.downcast_ref::<redis::RedisError>()
        {
            // A code is the server's refusal, such as READONLY.
            return !error.is_connection_refusal() && error.code().is_none();
        }
        !matches!(self, Self::Store { call: CONNECT, .. } | Self::NoAnswer { call: CONNECT, .. })
    }
}

/// Why the settings of a guard are refused.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SettingError {
    /// The name of a limit or a scope.
    #[error("web: the {what} {name:?} must have 1 to 64 letters, digits, `-`, `_` and `.`")]
    Name {
        /// `name of a limit` or `scope`.
        what: &'static str,
        /// What was given, cut after 128 characters.
        name: String,
    },
    /// A rate limit.
    #[error(
        "web: a limit of {capacity} requests at once and {per_second} per second: the first must be 1 to 1,000,000, \
         the second at least one per day"
    )]
    Limit {
        /// The requests at once.
        capacity: u32,
        /// The tokens per second.
        per_second: f64,
    },
    /// A duration.
    #[error("web: the {what} is {given:?}, but must be {least:?} to {most:?}")]
    Duration {
        /// Which one.
        what: &'static str,
        /// What was set.
        given: Duration,
        /// The shortest.
        least: Duration,
        /// The longest.
        most: Duration,
    },
    /// An idempotency layer does not know its callers.
    #[error(
        "web: the idempotency layer must know who the caller is, or it could replay a response to another: call `by` with \
         the verified user, `by_headers` with the headers that identify a caller, or `single_caller`"
    )]
    NoCaller,
    /// A name in `by_headers`.
    #[error("web: {name:?} is not the name of a header: write it like x-api-key")]
    #[non_exhaustive]
    Header {
        /// What was given.
        name: String,
    },
    /// A name of tables.
    #[error("web: {problem}")]
    Tables {
        /// Which name, its limit and what it may have.
        problem: String,
    },
    /// The address of a store.
    #[error(
        "web: the Redis URL is invalid: write it as redis://host:port/ or rediss://host:port/, or as redis+sentinel://host:port/service"
    )]
    Address,
    /// The Redis URL asks for TLS in a way that the client would ignore.
    #[error(
        "web: TLS parameters in the Redis URL are not supported, so the connection would be unencrypted: use rediss://"
    )]
    Unencrypted,
    /// The URL of Redis Sentinel.
    #[error(
        "web: the Sentinel URL {problem}: write it as \
         redis[s]+sentinel://[user:password@]host:port[,host:port...]/service[/db][?sentinel_username=...&sentinel_password=...]"
    )]
    #[non_exhaustive]
    Sentinel {
        /// What is wrong, without any part of the URL.
        problem: &'static str,
    },
}

/// The message with its remedy, which a `main` that returns this error prints.
impl std::fmt::Debug for SettingError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}
