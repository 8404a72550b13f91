//! Limits the wait for a resource's row, which a `lock_in` keeps locked until its transaction ends.
//!
//! The server enforces the limit, because a statement that is merely dropped keeps its connection busy.

use std::time::Duration;

use keylane_sql::{Family, Kind, Lent, SqlDatabase, TransactionManager, Value};

use crate::statements::Statements;

/// The statement that restores a session's own limit.
#[must_use]
pub(crate) struct Restore(Option<String>);

impl Restore {
    /// Ends a draw. The connection returns to its pool only with its own limit.
    pub(crate) async fn finish<DB: SqlDatabase, T>(
        self,
        mut lent: Lent<DB>,
        result: Result<T, sqlx::Error>,
    ) -> Result<T, sqlx::Error> {
        match &result {
            Err(sqlx::Error::Database(_)) if DB::DIALECT.family != Family::Postgres => {
                DB::TransactionManager::rollback(lent.conn()).await?
            }
            Ok(_) | Err(sqlx::Error::Database(_)) => {}
            Err(_) => return result,
        }
        if let Some(sql) = self.0 {
            DB::script(lent.conn(), &sql).await?;
        }
        lent.finish(result).await
    }
}

/// Sets the limit of a borrowed session. On PostgreSQL, it is a parameter of the statement instead.
pub(crate) async fn limit<DB: SqlDatabase>(
    conn: &mut DB::Connection,
    limit: Option<Duration>,
) -> Result<Restore, sqlx::Error> {
    // MySQL counts whole seconds. SQLite cannot tell a holder from any other writer, so it waits as long.
    let Some(millis) = limit.map(|limit| limit.as_millis().max(1_000)) else { return Ok(Restore(None)) };
    let (get, set, value) = match DB::DIALECT.family {
        Family::Postgres => return Ok(Restore(None)),
        Family::MySql => (
            "SELECT CAST(@@innodb_lock_wait_timeout AS SIGNED)",
            "SET innodb_lock_wait_timeout",
            millis.div_ceil(1_000),
        ),
        Family::Sqlite => ("PRAGMA busy_timeout", "PRAGMA busy_timeout", millis),
    };
    let rows = DB::query(conn, get, Vec::new(), &[Kind::Int], true).await?;
    let own = rows.first().and_then(|row| row.int(0)).ok_or(sqlx::Error::RowNotFound)?;
    DB::script(conn, &format!("{set} = {value}")).await?;
    Ok(Restore(Some(format!("{set} = {own}"))))
}

/// Begins the transaction of a draw. On MySQL, a limit below a second fails at once if the row is locked.
pub(crate) async fn begin<DB: SqlDatabase>(
    conn: &mut DB::Connection,
    sql: &Statements,
    resource: &str,
    limit: Option<Duration>,
) -> Result<(), sqlx::Error> {
    let key = || vec![Value::Exact(resource.to_owned())];
    // Tried outside the transaction first, where the gap lock for a missing row cannot deadlock with other inserts.
    let locks_first = DB::DIALECT.family == Family::MySql
        && limit.is_some_and(|limit| limit.as_secs() == 0)
        && !DB::query(conn, &sql.lock_nowait, key(), &[], true).await?.is_empty();
    DB::TransactionManager::begin(conn, Some(sqlx::SqlSafeStr::into_sql_str(DB::DIALECT.begin))).await?;
    if locks_first {
        DB::query(conn, &sql.lock_nowait, key(), &[], true).await?;
    }
    Ok(())
}

/// Whether a statement has given up waiting for a lock.
pub(crate) fn has_expired<DB: SqlDatabase>(error: &sqlx::Error) -> bool {
    error.as_database_error().is_some_and(|error| match DB::DIALECT.family {
        Family::Postgres => DB::code_of(error) == "55P03",
        Family::MySql => matches!(&*DB::code_of(error), "1205" | "3572"),
        Family::Sqlite => DB::is_passing(error),
    })
}
