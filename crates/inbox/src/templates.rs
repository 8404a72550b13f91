//! What differs between the databases beyond the fragments of their dialects: data, not code.

use keylane_sql::{SqlDatabase, by_family};

use crate::statements::{
    FINISH, FINISH_MARKED_POSTGRES, TAKE_MYSQL, TAKE_POSTGRES, TAKE_SQLITE, WRITE_FAILURE_MYSQL,
    WRITE_FAILURE_UPSERT,
};

/// Marks a transaction on databases where the taking does not. `begin` does the same.
const SET_MARK: &str = "SAVEPOINT keylane_inbox";
/// Removes the mark, and fails if the transaction has ended.
const TAKE_MARK: &str = "RELEASE SAVEPOINT keylane_inbox";

/// The templates of one family of databases.
#[derive(Debug)]
pub(crate) struct Templates {
    /// An element of the list in `$5`, and the source of the elements.
    pub(crate) each: (&'static str, &'static str),
    /// A lock on the rows that are read, where a plain read would see the past.
    pub(crate) latest: &'static str,
    /// Finishes messages in the transaction that has taken them. It checks that, unless there is a `mark`.
    pub(crate) finish_marked: &'static str,
    /// Opens a transaction that writes, and marks it.
    pub(crate) begin: &'static str,
    /// Resets what `begin` has changed in the session.
    pub(crate) after_end: Option<&'static str>,
    /// Sets and takes a mark, where no condition tells.
    pub(crate) mark: Option<(&'static str, &'static str)>,
    pub(crate) take: &'static str,
    pub(crate) write_failure: &'static str,
    /// Deletes the oldest rows of a status, at most `$3`.
    pub(crate) purge: &'static str,
    pub(crate) migration: &'static str,
    pub(crate) limits: Limits,
}

/// The time limits of a consumer's transaction. The taking waits only briefly for a row, so that a message which a frozen
/// process holds does not occupy a connection. The work has the lock timeout of its session.
#[derive(Debug)]
pub(crate) struct Limits {
    /// Follows `begin`.
    pub(crate) set: &'static str,
    /// A column of the query for marks that resets the lock timeout, which saves a round trip.
    pub(crate) with_marks: &'static str,
    /// Resets the lock timeout where a query cannot.
    pub(crate) before_work: Option<&'static str>,
    /// Resets what outlasts the transaction, `after_end` included.
    pub(crate) reset: Option<&'static str>,
}

impl Templates {
    pub(crate) fn of<DB: SqlDatabase>() -> &'static Self {
        by_family::<DB, _>(&POSTGRES, &MYSQL, &SQLITE)
    }
}

const POSTGRES: Templates = Templates {
    each: ("x", "FROM unnest($5::text[]) AS x"),
    latest: "",
    finish_marked: FINISH_MARKED_POSTGRES,
    begin: "BEGIN",
    after_end: None,
    mark: None,
    take: TAKE_POSTGRES,
    write_failure: WRITE_FAILURE_UPSERT,
    // With stale statistics, a join would repeat the search for each row of the table, and so exceed the limit.
    purge: "WITH old AS MATERIALIZED (SELECT consumer_group, event_id FROM {inbox}message \
        WHERE status = $1 AND {old} LIMIT $3 FOR UPDATE SKIP LOCKED) \
        DELETE FROM {inbox}message WHERE event_id = ANY (ARRAY(SELECT event_id FROM old)) \
        AND (consumer_group, event_id) IN (SELECT * FROM old)",
    migration: include_str!("../migrations/0001_postgres.sql"),
    limits: Limits {
        set: "; SELECT set_config('keylane.lock_timeout', current_setting('lock_timeout'), true), \
              set_config('statement_timeout', least({seconds} * 1000, \
                nullif(extract(epoch FROM current_setting('statement_timeout')::interval) * 1000, 0))::int8::text, true); \
            SET LOCAL lock_timeout = 250; SET LOCAL idle_in_transaction_session_timeout = '{seconds}s'",
        with_marks: ", set_config('lock_timeout', current_setting('keylane.lock_timeout'), true)",
        before_work: None,
        reset: None,
    },
};

const MYSQL: Templates = Templates {
    each: ("", ""),
    // A plain read of REPEATABLE READ would not see what was committed meanwhile.
    latest: " FOR UPDATE",
    finish_marked: FINISH,
    // After a deadlock that the work ignores, the session would commit each further statement by itself.
    begin: "START TRANSACTION; SAVEPOINT keylane_inbox; SET @keylane_autocommit = @@autocommit, autocommit = 0",
    after_end: Some("SET autocommit = @keylane_autocommit"),
    mark: Some((SET_MARK, TAKE_MARK)),
    take: TAKE_MYSQL,
    write_failure: WRITE_FAILURE_MYSQL,
    purge: "DELETE FROM {inbox}message WHERE status = $1 AND {old} LIMIT $3",
    migration: include_str!("../migrations/0001_mysql.sql"),
    limits: Limits {
        set: "; SET @keylane_lock_wait = @@innodb_lock_wait_timeout, @keylane_wait = @@wait_timeout; \
            SET innodb_lock_wait_timeout = 1, wait_timeout = {seconds}",
        with_marks: "",
        before_work: Some("SET innodb_lock_wait_timeout = @keylane_lock_wait"),
        reset: Some(
            "SET innodb_lock_wait_timeout = @keylane_lock_wait, wait_timeout = @keylane_wait, \
             autocommit = @keylane_autocommit",
        ),
    },
};

const SQLITE: Templates = Templates {
    // Without a condition, ON would belong to a join.
    each: ("value", "FROM json_each($5) WHERE true"),
    latest: "",
    finish_marked: FINISH,
    // A transaction that reads first could not write once another has.
    begin: "BEGIN IMMEDIATE; SAVEPOINT keylane_inbox",
    after_end: None,
    mark: Some((SET_MARK, TAKE_MARK)),
    take: TAKE_SQLITE,
    write_failure: WRITE_FAILURE_UPSERT,
    purge: "DELETE FROM {inbox}message WHERE (consumer_group, event_id) IN (SELECT consumer_group, event_id \
        FROM {inbox}message WHERE status = $1 AND {old} LIMIT $3)",
    migration: include_str!("../migrations/0001_sqlite.sql"),
    // There is no server, and `busy_timeout` bounds the wait.
    limits: Limits { set: "", with_marks: "", before_work: None, reset: None },
};
