//! The order in which a migration on PostgreSQL takes its locks, and how long one waits on any server.
//!
//! It gives up each request for an exclusive lock quickly, because producers queue behind that. Autovacuum would not yield so soon,
//! so a weaker lock comes first.
//!
//! Migration 9 must not lock two tables at once. As released, it alters the dedup table and then the record table. Producers lock those in either order, so no order of the
//! migration's locks avoids a deadlock. The record table therefore gets its column first, in a transaction of its own.

use std::collections::BTreeSet;

use super::dialect::Family;

/// The released statement that adds the column, skipped if the column exists.
const ADD_COLUMN: &str = include_str!("scripts/failing_since.sql");

/// The text before and after that statement, if this is the migration that has it.
fn around_column(migration: &str) -> Option<(&str, &str)> {
    migration.split_once(ADD_COLUMN.lines().find(|line| line.starts_with("ALTER TABLE"))?)
}

/// A printed migration may run within a tool's transaction, so it leaves the separate step to the DBA.
pub(super) fn for_script(migration: &str) -> String {
    match around_column(migration) {
        Some((before, after)) => [before, ADD_COLUMN.trim_end(), after].concat(),
        None => migration.to_owned(),
    }
}

/// sqlx begins a transaction before this text, and commits it afterward together with the migration's history.
pub(super) fn for_migrator(migration: &str) -> String {
    match around_column(migration) {
        Some((before, after)) => [after_autovacuum(ADD_COLUMN), after_autovacuum(&[before, after].concat())]
            .join("COMMIT AND CHAIN;\n"),
        None => after_autovacuum(migration),
    }
}

/// Begins one transaction's steps by locking the tables that they alter or index against autovacuum.
fn after_autovacuum(steps: &str) -> String {
    let altered = BTreeSet::from_iter(steps.lines().map(str::trim_start).filter_map(|line| {
        let indexed = || Some(line.strip_prefix("CREATE INDEX ")?.split_once(" ON ")?.1);
        Some(format!("'{}'", line.strip_prefix("ALTER TABLE ").or_else(indexed)?.split(' ').next()?))
    }));
    match altered.is_empty() {
        true => steps.to_owned(),
        false => {
            include_str!("scripts/lock_altered.sql").replace("{tables}", &Vec::from_iter(altered).join(", "))
                + steps
        }
    }
}

/// A statement that waits for a table's lock makes all later users of the table wait behind it, the business
/// transactions included. So a migration gives up quickly, and tries again.
pub(super) fn lock_timeout(family: Family) -> Option<&'static str> {
    match family {
        Family::Postgres => Some("SET lock_timeout = '250ms'"),
        Family::MySql => Some("SET SESSION lock_wait_timeout = 1"),
        Family::Sqlite => None,
    }
}
