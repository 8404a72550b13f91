//! SQLite in WAL mode, several processes on one file.

use std::{sync::Arc, time::Duration};

use sqlx::{
    ConnectOptions, Sqlite, SqliteConnection,
    sqlite::{SqliteArguments, SqliteJournalMode, SqliteRow, SqliteSynchronous},
};

use super::{
    decode::{due_records, records},
    dialect::{Dialect, Family, Mark},
    driver::{Driver, DriverResult, Role, Session},
    fetches::{sqlx_cells, sqlx_fetches},
    glue::{sqlx_codec, sqlx_database, sqlx_driver},
    insert::Producer,
    rows::sqlx_insert,
    statements::fill,
};
use crate::{rules::fetch::horizon::Horizon, store::OpenError};

sqlx_codec!(Sqlite, SqliteArguments);
sqlx_cells!(SqliteRow);
sqlx_database!(Sqlite, SqliteConnection, "SQLite", check_pool);

fn check_pool(pool: &sqlx::SqlitePool) -> Result<(), OpenError> {
    let options = pool.connect_options();
    let file = options.get_filename().to_string_lossy().into_owned();
    let in_memory = file.is_empty() || file.contains(":memory:") || file.contains("sqlx-in-memory");
    if in_memory { Err(OpenError::InMemory) } else { Ok(()) }
}

/// SQLite names neither the file that it cannot open nor the cause. It stays an error that workers wait out, because another
/// process may create the file.
fn with_path(error: sqlx::Error, path: &std::path::Path) -> sqlx::Error {
    if error.as_database_error().and_then(|error| error.code()).is_none_or(|code| code != "14") {
        return error;
    }
    sqlx::Error::Io(std::io::Error::other(format!(
        "unable to open the database file {path:?}: check that its directory exists and is writable, and add `?mode=rwc` to \
         the URL to create the file"
    )))
}

/// The most rows that the thread of a connection reads ahead of its task. With the driver's 50, the two wait for each
/// other during a batch. These rows are not counted in the byte limit of a fetch.
const ROWS_AHEAD: usize = 100;

impl super::url::ParseUrl for sqlx::sqlite::SqliteConnectOptions {}

impl Driver for Sqlite {
    const FAMILY: Family = Family::Sqlite;
    const VERSION: Option<&'static str> = Some("PRAGMA data_version");
    const DIALECT: Dialect = Dialect {
        question_marks: true,
        quote: "\"",
        now: "CAST(unixepoch('subsec') * 1000000 AS INTEGER)",
        age: "(CAST(unixepoch('subsec') * 1000000 AS INTEGER) - @)",
        ago: "CAST(unixepoch('subsec') * 1000000 AS INTEGER) - @",
        later: "CAST(unixepoch('subsec') * 1000000 AS INTEGER) + @",
        at: "@",
        epoch: "(@)",
        unlocked: "",
        or_of_ranges: true,
        in_ids: super::dialect::IN_IDS,
        joined: "group_concat(@)",
        int: "@",
        exact: "@",
        insert_new: ("INSERT INTO", "ON CONFLICT DO NOTHING"),
        lock: "",
        by: "",
        min_id: "(SELECT min(id) FROM @)",
        max_id: "(SELECT max(id) FROM @)",
        lookup: "CROSS JOIN @1 l ON @2",
        delete: "DELETE FROM {outbox}@1",
        identity: "'made at ' || created_at",
        server: "0",
        begin: "BEGIN IMMEDIATE",
        mark: Mark {
            set: "SAVEPOINT keylane_work",
            take: Some("RELEASE SAVEPOINT keylane_work"),
            condition: "",
            read: "",
        },
    };

    fn open_session(pool: &sqlx::SqlitePool, session: Session) -> DriverResult<'static, SqliteConnection> {
        // A writer waits for other writers for less time than its caller waits for it.
        let busy = session.timeout.mul_f64(0.8).max(Duration::from_millis(50));
        let options = (*pool.connect_options()).clone();
        let lazy = matches!(session.role, Role::Settle | Role::Claim) && session.async_commit;
        let options = options
            .journal_mode(SqliteJournalMode::Wal)
            .busy_timeout(busy)
            .foreign_keys(true)
            // An erasure cannot reach the copies of a payload that earlier updates and deletions would leave behind.
            .pragma("secure_delete", "ON")
            .row_buffer_size(ROWS_AHEAD)
            // Claims and evictions must not be lost, so this does not depend on the pool's setting.
            .synchronous(if lazy { SqliteSynchronous::Normal } else { SqliteSynchronous::Full });
        Box::pin(
            async move { options.connect().await.map_err(|error| with_path(error, options.get_filename())) },
        )
    }

    sqlx_insert!(SqliteConnection);
    sqlx_driver!(Sqlite, SqliteConnection);
    sqlx_fetches!(SqliteConnection);
}

/// Reads records by a statement with lists.
async fn read(
    conn: &mut SqliteConnection,
    sql: &str,
    lists: &[(&'static str, String)],
    bytes: usize,
) -> Result<Vec<Arc<crate::model::record::Record>>, sqlx::Error> {
    records(sqlx::raw_sql(fill(sql, lists)).fetch(conn), bytes).await
}

/// Locks nothing: SQLite has one writer at a time, so ids follow commits.
async fn lock_keys(_: &mut SqliteConnection, _: &Producer, _: &[&str]) -> Result<(), sqlx::Error> {
    Ok(())
}
