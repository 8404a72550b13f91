//! SQLite: one transaction writes at a time.

use sqlx::Sqlite;

use super::*;

impl SqlDatabase for Sqlite {
    const DIALECT: &'static Dialect = &Dialect {
        family: Family::Sqlite,
        // A transaction that reads first could not write once another has.
        begin: "BEGIN IMMEDIATE",
        now: "CAST(unixepoch('subsec') * 1000000 AS INTEGER)",
        micros: "CAST(unixepoch('subsec') * 1000000 AS INTEGER)",
        later: "CAST(unixepoch('subsec') * 1000000 AS INTEGER) + @ * 1000",
        ago: "CAST(unixepoch('subsec') * 1000000 AS INTEGER) - @ * 1000",
        left: "(@ - CAST(unixepoch('subsec') * 1000000 AS INTEGER)) / 1000",
        int: "CAST(@ AS INTEGER)",
        is_in: "IN (SELECT value FROM json_each(@))",
        alone: ("BEGIN IMMEDIATE;", "COMMIT"),
    };

    fn is_passing(error: &dyn sqlx::error::DatabaseError) -> bool {
        // SQLITE_BUSY and SQLITE_LOCKED.
        matches!(primary_code(error), Some(5 | 6))
    }

    /// No error counts as a failover, because closing a connection can erase a database in memory.
    fn is_unavailable(error: &dyn sqlx::error::DatabaseError) -> bool {
        match primary_code(error) {
            // Mistakes in the statement, its values or the setup, and a corrupt file.
            None | Some(1 | 3 | 11 | 18..=20 | 26) => false,
            // An unknown name gets SQLITE_SCHEMA while another connection is changing the schema.
            Some(17) => !error.message().starts_with("no such"),
            Some(_) => !Self::is_passing(error),
        }
    }

    statements_of!(|done| Executed { rows: done.rows_affected(), last_insert_id: 0 }, |query, value| {
        match value {
            Value::Int(number) => query.bind(number),
            Value::Text(text) | Value::Exact(text) => query.bind(text),
            Value::Bytes(bytes) => query.bind(bytes),
            Value::Texts(list) | Value::Exacts(list) => query.bind(serde_json::Value::from(list).to_string()),
        }
    });
}

/// The result code without its extension.
fn primary_code(error: &dyn sqlx::error::DatabaseError) -> Option<i64> {
    error.code()?.parse().ok().map(|code: i64| code & 0xff)
}
