//! Errors of the store, sorted by what to do about them.

use std::{error::Error, fmt};

use crate::telemetry::Signal;

pub use keylane_sql::ErrorClass;

/// A database call that failed, with its cause in one line. Neither `Display` nor `Debug` shows a text of the
/// server that may quote a key or a payload: they show the code and the constraint instead.
#[derive(thiserror::Error)]
#[error("{call} failed: {line}")]
#[non_exhaustive]
pub struct StoreError {
    /// The name of the call, such as `settle`.
    pub call: &'static str,
    /// What to do about the error.
    pub class: ErrorClass,
    /// The error of the driver, or the timeout. Its text may quote values, so it is not the `source()` of
    /// this error, and no report of an error prints it by default.
    pub cause: Box<dyn Error + Send + Sync>,
    pub(crate) line: String,
    /// Whether the call ran out of time, here or on the server, so that less work per call may succeed.
    pub(crate) timed_out: bool,
    /// Whether the server has given up waiting for a lock.
    pub(crate) lock_timed_out: bool,
}

impl StoreError {
    /// An error whose text may be shown.
    #[doc(hidden)]
    pub fn new(
        call: &'static str,
        class: ErrorClass,
        cause: impl Into<Box<dyn Error + Send + Sync>>,
    ) -> Self {
        let cause = cause.into();
        let line = cause.to_string();
        Self::told(call, class, cause, line)
    }

    /// An error that `Display` and `Debug` show as `line`.
    pub(crate) fn told(
        call: &'static str,
        class: ErrorClass,
        cause: impl Into<Box<dyn Error + Send + Sync>>,
        line: String,
    ) -> Self {
        Self { call, class, cause: cause.into(), line, timed_out: false, lock_timed_out: false }
    }

    /// The signal that reports it to observers.
    pub(crate) fn signal(&self) -> Signal {
        Signal::StoreFailed { call: self.call, error: self.chain() }
    }

    /// Whether the database has refused what was written, rather than lost the connection or a race. It would do so again.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self.class, ErrorClass::Record | ErrorClass::Duplicate | ErrorClass::Refused)
    }

    /// Whether the call may have been waiting for a lock.
    pub(crate) fn may_be_locked(&self) -> bool {
        self.lock_timed_out || self.timed_out
    }

    /// The error and its cause in one line, the same as `Display`.
    pub fn chain(&self) -> String {
        self.to_string()
    }
}

impl fmt::Debug for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { call, class, line, .. } = self;
        f.debug_struct("StoreError").field("call", call).field("class", class).field("cause", line).finish()
    }
}

/// The cause of a refusal that the database itself does not report.
#[derive(Debug, thiserror::Error)]
#[error(
    "the outcome left its record unchanged: remove the row-level security policy, trigger or rule that skips rows of \
     the record table"
)]
pub(crate) struct Ignored;

/// Why a store could not be opened.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The database is in memory: each connection would open a separate one.
    #[error(
        "an in-memory SQLite database cannot be shared between connections; use a file, or keylane::memory for tests"
    )]
    InMemory,
    /// The pool is too small: transactional handlers would starve.
    #[error(
        "the pool has at most {has} connections, but {needs} are needed (transactional_concurrency + 1); enlarge the pool or lower the setting"
    )]
    PoolTooSmall {
        /// The largest size of the pool.
        has: u32,
        /// The size that the settings need.
        needs: u32,
    },
    /// The URL given to [`Outbox::from_url`](crate::Outbox::from_url) cannot be used.
    #[error("the database URL is not valid: {problem}")]
    Url {
        /// What is wrong with it.
        problem: String,
    },
}

crate::support::report::debug_as_display!(OpenError);

/// Why a schema cannot be used by this build.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SchemaError {
    /// The tables do not exist.
    #[error(
        "the outbox tables are missing: check the settings `schema` and `table_prefix`, which the CLI reads with \
         --config; for a new outbox, call Outbox::migrate(), or have a DBA run the output of `keylane migrate --print`"
    )]
    Missing,
    /// The tables are older than this build supports.
    #[error(
        "the outbox schema is version {found}, but this Keylane version needs {needed}: call Outbox::migrate()"
    )]
    Older {
        /// The version in the database.
        found: i64,
        /// The lowest version that this build supports.
        needed: i64,
    },
    /// The tables are newer than this build supports.
    #[error(
        "the outbox schema is version {found}, but this Keylane version supports only up to {known}: deploy a newer build"
    )]
    Newer {
        /// The version in the database.
        found: i64,
        /// The highest version that this build supports.
        known: i64,
    },
    /// A table or a column is missing, or has another name.
    #[error(
        "the outbox tables differ from those of schema version {expected}: {problem}; compare them with the output of `keylane migrate --print`"
    )]
    Differs {
        /// The version that this build makes.
        expected: i64,
        /// The text of the server.
        problem: String,
    },
    /// The number of partitions or the hash differs: keys would go to other partitions than the stored ones.
    #[error(
        "outbox_meta says keys are partitioned by {found}, but this Keylane version uses {expected}: run a build that matches, or drain the outbox and recreate its tables"
    )]
    Hash {
        /// `hash % count` in the database.
        found: String,
        /// `hash % count` in this build.
        expected: String,
    },
    /// Partition rows were deleted or added by hand.
    #[error(
        "outbox_partition has {found} rows instead of 256: call Outbox::migrate(), which inserts the missing ones"
    )]
    Partitions {
        /// Rows found.
        found: i64,
    },
    /// The tables are delivered from in the other mode, or cannot change to claimed mode now.
    #[error(
        "the tables are in {found} mode, but this process has mode = \"{wanted}\": set the mode of the tables, or shut \
         down all instances and resolve all blocked keys before the change; see docs/claimed.md"
    )]
    Mode {
        /// The mode of the tables.
        found: &'static str,
        /// The mode of this process.
        wanted: &'static str,
    },
    /// The server accepts no writes.
    #[error(
        "the database is read-only (a standby, or default_transaction_read_only is on): connect to the primary"
    )]
    ReadOnly,
    /// A pooler does not keep sessions: settings that the workers make on a connection would hold for other
    /// clients, and not for the workers.
    #[error(
        "the connection goes through a pooler in {mode} mode, which does not keep the session of a connection: give the workers the address of the server itself, or of a pooler in session mode, by builder.worker_pool(pool)"
    )]
    Pooler {
        /// The mode of the pooler: `transaction` or `statement`.
        mode: &'static str,
    },
    /// A statement of `database.on_connect` cannot run.
    #[error("database.on_connect[{place}] {problem}")]
    OnConnect {
        /// The place of the statement, from 0 on.
        place: usize,
        /// What is wrong with it.
        problem: String,
    },
    /// The pools lead to different tables: the workers would deliver records of other producers.
    #[error(
        "the worker pool leads to other tables ({worker_pool}) than the pool ({pool}): give builder.worker_pool(pool) another address of the same database"
    )]
    WorkerPool {
        /// The identity of the tables of the pool.
        pool: String,
        /// The identity of the tables of the worker pool.
        worker_pool: String,
    },
    /// The pool, or another client, leads to other tables than the workers' own connections. Or `schema` is not set, and the
    /// tables are not in the first schema of PostgreSQL's search path.
    #[error("{problem}: {remedy}")]
    Location {
        /// Both places.
        problem: String,
        /// How to make them one.
        remedy: String,
    },
    /// Ids would not follow the order of inserts.
    #[error(
        "the server hands out ids in steps of {step} (auto_increment_increment), as multi-primary clusters do: ids then do not follow the order of inserts; route all writers to one node and set the step to 1 (Galera: wsrep_auto_increment_control = OFF; Group Replication: group_replication_switch_to_single_primary_mode())"
    )]
    IdStep {
        /// The step.
        step: i64,
    },
    /// A setting of the id sequence, the tables or the server breaks a guarantee.
    #[error("{problem}: run `{repair}`")]
    Misconfigured {
        /// What is wrong, and its consequence.
        problem: String,
        /// The statements that correct it.
        repair: String,
    },
    /// The engine speaks the dialect, but would break the order of a key.
    #[error(
        "{engine} is not supported: {reason}, so records of a key would lose their order; use PostgreSQL, MariaDB, MySQL or SQLite"
    )]
    Engine {
        /// The name of the engine.
        engine: &'static str,
        /// The reason.
        reason: &'static str,
    },
    /// The server is too old.
    #[error("{server} is too old: Keylane needs {needed}")]
    Server {
        /// The server in its own words.
        server: String,
        /// The lowest supported version.
        needed: &'static str,
    },
    /// A statement failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

crate::support::report::debug_as_display!(SchemaError);

#[cfg(test)]
mod tests {
    use super::*;

    /// All other errors are of the connection or the server, and the write is tried again as it is.
    #[test]
    fn only_errors_of_the_outcome_itself_are_refusals() {
        use ErrorClass::{Duplicate, Reconnect, Record, Refused, Resource, Retry, Setup, WrongNode};
        let refused = |class| StoreError::new("settle", class, "no").is_refusal();
        assert!([Record, Duplicate, Refused].into_iter().all(refused));
        assert!(![Retry, Reconnect, WrongNode, Resource, Setup].into_iter().any(refused));
    }
}
