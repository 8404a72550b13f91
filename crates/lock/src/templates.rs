//! What differs between the databases beyond the fragments of their dialects: data, not code.

use keylane_sql::{SqlDatabase, by_family};

use crate::statements::{
    DRAW_MYSQL, DRAW_POSTGRES, DRAW_SQLITE, LEAVE, LEAVE_POSTGRES, QUEUE, QUEUE_POSTGRES,
};

/// The templates of one family of databases.
#[derive(Debug)]
pub(crate) struct Templates {
    /// Draws the next token of a resource.
    pub(crate) draw: &'static str,
    /// Queues a ticket with the token that was drawn before, or that the statement draws itself.
    pub(crate) queue: &'static str,
    /// Deletes a ticket, and tells its waiters.
    pub(crate) leave: &'static str,
    pub(crate) purge: &'static str,
    pub(crate) migration: &'static str,
}

impl Templates {
    pub(crate) fn of<DB: SqlDatabase>() -> &'static Self {
        by_family::<DB, _>(&POSTGRES, &MYSQL, &SQLITE)
    }
}

const POSTGRES: Templates = Templates {
    draw: DRAW_POSTGRES,
    queue: QUEUE_POSTGRES,
    leave: LEAVE_POSTGRES,
    // With stale statistics, a join would repeat the search for each row of the table, and so exceed the limit.
    purge: "DELETE FROM {lock}resource WHERE resource = ANY (ARRAY(SELECT resource FROM {lock}resource u \
        WHERE used_at < {ago:$1} AND NOT EXISTS (SELECT FROM {lock}ticket t WHERE t.resource = u.resource) \
        LIMIT $2 FOR UPDATE SKIP LOCKED))",
    migration: include_str!("../migrations/0001_postgres.sql"),
};

const MYSQL: Templates = Templates {
    draw: DRAW_MYSQL,
    queue: QUEUE,
    leave: LEAVE,
    purge: "DELETE FROM {lock}resource WHERE used_at < {ago:$1} \
        AND NOT EXISTS (SELECT 1 FROM {lock}ticket t WHERE t.resource = {lock}resource.resource) LIMIT $2",
    migration: include_str!("../migrations/0001_mysql.sql"),
};

const SQLITE: Templates = Templates {
    draw: DRAW_SQLITE,
    queue: QUEUE,
    leave: LEAVE,
    purge: "DELETE FROM {lock}resource WHERE resource IN (SELECT resource FROM {lock}resource u \
        WHERE used_at < {ago:$1} AND NOT EXISTS (SELECT 1 FROM {lock}ticket t WHERE t.resource = u.resource) \
        LIMIT $2)",
    migration: include_str!("../migrations/0001_sqlite.sql"),
};
