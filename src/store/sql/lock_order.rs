//! Keeps migration 9 on PostgreSQL from locking two tables at once.
//!
//! As released, it alters the dedup table and then the record table. Producers lock those in either order, so no order of the
//! migration's locks avoids a deadlock. The record table therefore gets its column first, in a transaction of its own.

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
        Some((before, after)) => [ADD_COLUMN, "COMMIT AND CHAIN;\n", before, after].concat(),
        None => migration.to_owned(),
    }
}
