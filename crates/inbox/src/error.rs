//! What can go wrong, as values.

use std::time::Duration;

use keylane_sql::{BadName, Family, SqlError};

use crate::{blame::Blame, inbox::InboxDatabase};

/// Why a call of the inbox failed. Nothing of the call has happened.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum InboxError {
    /// A call of the database has failed.
    #[error("inbox: {call}: {source}{}", Blame::store_if(.retryable))]
    Database {
        /// The name of the call.
        call: &'static str,
        /// Whether a repetition may succeed: a deadlock, a conflict of snapshots, a lost connection. False if the work
        /// has outlasted one of PostgreSQL's transaction timeouts, or its commit was refused for what it contains.
        retryable: bool,
        /// The error of the driver.
        source: SqlError,
    },
    /// The tables are missing, or are of another version.
    #[error("inbox: the schema version is {found}, but {needed} is required: run Inbox::migrate")]
    Schema {
        /// The version of the tables; 0 if there are none.
        found: i64,
        /// The version that this build creates.
        needed: i64,
    },
    /// An id or a group that does not fit the table.
    #[error("inbox: the {what} has {length} bytes, but must have 1 to {limit}, and no NUL")]
    BadId {
        /// `event id` or `consumer group`.
        what: &'static str,
        /// Its length in bytes.
        length: usize,
        /// The most bytes.
        limit: usize,
    },
    /// A name of the tables.
    #[error(transparent)]
    Name(#[from] BadName),
    /// The lease is too short or too long.
    #[error("inbox: the lease is {lease:?}, but must be 1 s to 1 day")]
    Lease {
        /// What was set.
        lease: Duration,
    },
    /// The retention in Redis is too short or too long.
    #[error("inbox: the retention is {retention:?}, but must be 1 s to 365 days")]
    Retention {
        /// What was set.
        retention: Duration,
    },
}

/// The message with its remedy, which a `main` that returns this error prints.
impl std::fmt::Debug for InboxError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

/// Why a message was not consumed. Nothing of its effect is in the transaction.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum OnceError<E> {
    /// The work failed. Its effects were rolled back.
    #[error("the work failed: {0:#}")]
    Work(E),
    /// Another consumer holds the message: let the broker deliver it again.
    #[error("the message {event_id} is in progress: {owner} holds it for another {left:?}{}", Blame::Holder)]
    InProgress {
        /// Which message.
        event_id: String,
        /// The owner.
        owner: String,
        /// How long its lease lasts, if it is not renewed.
        left: Duration,
    },
    /// The work has ended the transaction by a statement of its own. What the work has committed stays. The message
    /// has no row as consumed.
    #[error(
        "the work has ended the transaction of its message by a statement of its own, such as COMMIT, ROLLBACK \
         or (on MySQL and MariaDB) CREATE TABLE: leave the transaction to the inbox"
    )]
    Ended,
    /// The connection is in no transaction that its client knows of, or the server has ended it.
    #[error("the connection is in no transaction: begin one through its client, or use Inbox::run")]
    NoTransaction,
    /// The commit failed, or its answer was lost, so the commit may have happened or not. The next delivery finds out.
    #[error("{}: {}", commit_outcome(.0), .0)]
    Commit(InboxError),
    /// The inbox failed.
    #[error(transparent)]
    Inbox(#[from] InboxError),
}

/// Only a violated constraint shows that nothing was committed.
fn commit_outcome(error: &InboxError) -> &'static str {
    match error.cause().and_then(sqlx::Error::as_database_error).map(|cause| cause.kind()) {
        None | Some(sqlx::error::ErrorKind::Other) => "whether the commit happened is not known",
        Some(_) => "the commit was refused",
    }
}

/// The message with its remedy, which a `main` that returns this error prints.
impl<E: std::fmt::Debug> std::fmt::Debug for OnceError<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // `Display` needs an `E` that has it, so the variants without one are shown with another.
        let other = match self {
            Self::Work(error) => return write!(f, "the work failed: {error:?}"),
            Self::Commit(error) => return write!(f, "{}: {error}", commit_outcome(error)),
            Self::Inbox(error) => return write!(f, "{error}"),
            Self::InProgress { event_id, owner, left } => {
                OnceError::<u8>::InProgress { event_id: event_id.clone(), owner: owner.clone(), left: *left }
            }
            Self::Ended => OnceError::Ended,
            Self::NoTransaction => OnceError::NoTransaction,
        };
        write!(f, "{other}")
    }
}

impl InboxError {
    /// Turns an error of sqlx into an error of this call.
    pub(crate) fn of<DB: InboxDatabase>(call: &'static str) -> impl Fn(sqlx::Error) -> Self {
        move |error| Self::Database {
            call,
            retryable: DB::is_retryable(&error),
            source: SqlError::of::<DB>(error),
        }
    }

    /// For an error of the transaction in which the work has run. Anywhere else, a timeout shows a slow database or a lock.
    pub(crate) fn after_work<DB: InboxDatabase>(mut self) -> Self {
        let would_recur = self.cause().is_some_and(is_transaction_timeout::<DB>)
            || (matches!(self, Self::Database { call: "commit", .. }) && rejects_work::<DB>(&self));
        if would_recur && let Self::Database { retryable, .. } = &mut self {
            *retryable = false;
        }
        self
    }

    pub(crate) fn cause(&self) -> Option<&sqlx::Error> {
        if let Self::Database { source, .. } = self { Some(source.full()) } else { None }
    }

    /// Whether a repetition may succeed by itself.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Database { retryable: true, .. })
    }
}

impl<E> OnceError<E> {
    /// Whether a repetition may succeed by itself, and the work is not to blame: the broker should deliver again, and
    /// count no attempt.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::InProgress { .. } => true,
            Self::Commit(error) | Self::Inbox(error) => error.is_retryable(),
            _ => false,
        }
    }
}

/// Whether `idle_in_transaction_session_timeout` or `transaction_timeout` has ended the session. A new session would
/// work, but the same work would end it again.
pub(crate) fn is_transaction_timeout<DB: InboxDatabase>(error: &sqlx::Error) -> bool {
    DB::DIALECT.family == Family::Postgres
        && error.as_database_error().is_some_and(|answer| matches!(&*DB::code_of(answer), "25P03" | "25P04"))
}

/// Whether the server refuses a transaction for what it contains, as opposed to a full disk or a lost session.
pub(crate) fn rejects_work<DB: InboxDatabase>(error: &InboxError) -> bool {
    let Some(cause @ sqlx::Error::Database(answer)) = error.cause() else { return false };
    let code = DB::code_of(&**answer);
    match DB::DIALECT.family {
        // A deferred trigger can raise any code. `feature_not_supported` is transient only for a cached query whose
        // columns have changed, and these statements return none.
        Family::Postgres => DB::is_refusal(cause) || code == "0A000",
        // No constraint is deferred, but a transaction can be too large for the binary log.
        Family::MySql => code == "1197",
        // SQLITE_CONSTRAINT, with its extended codes.
        Family::Sqlite => code.parse().is_ok_and(|code: i64| code & 0xff == 19),
    }
}
