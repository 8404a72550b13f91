//! Transactions in which code of the user runs.
//!
//! They are opened through sqlx, so that a `begin` of the user on the same connection is a savepoint. The
//! user's code may still end the transaction by a statement of its own: `COMMIT`, or DDL on MySQL, which
//! commits. If a fence row is to move in a transaction, the transaction therefore has a mark that ends with
//! it: a savepoint, or on PostgreSQL a setting of the transaction, because a savepoint there would cost a
//! number. Without the mark the fence row does not move.
//!
//! InnoDB rolls back the whole transaction of a deadlock's victim, and its session then commits each statement by itself. Code
//! that ignores the error would store an event without its order, so a marked transaction has autocommit off.

use std::sync::Arc;

use sqlx::AssertSqlSafe;

use super::call::{query, store_error};
use crate::store::{
    ErrorClass, StoreError,
    sql::{
        dialect::Family,
        driver::{Driver, Kind},
        statements::safe,
    },
};

/// The name of the mark in an error of the server.
const MARK: &str = "keylane_work";

/// The session is the user's, and may have autocommit off already.
const SUSPEND_AUTOCOMMIT: &str = "SET @keylane_autocommit = @@autocommit, autocommit = 0";
/// It commits whatever is open.
const RESTORE_AUTOCOMMIT: &str = "SET autocommit = @keylane_autocommit";

const ABORTED: &str = "a statement has failed and the work has ignored its error, so PostgreSQL has rolled everything back; \
                       return the error, or run that statement within a savepoint (`tx.begin()`)";
const ENDED: &str = "the transaction had already ended, through an ignored error such as a deadlock, or a statement \
                     such as ROLLBACK or (on MySQL and MariaDB) CREATE TABLE or TRUNCATE, which commit what precedes them; \
                     return errors, and run such statements outside";

/// The errors of the MySQL family that can roll back a whole transaction. 1305 follows them if a nested transaction then
/// misses its savepoint.
const ROLLBACKS: [i64; 12] = [1020, 1180, 1205, 1206, 1213, 1305, 1317, 1467, 3101, 4012, 6002, 6235];

/// Whether the fence row has moved, and if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fence {
    /// The same transaction is open, and the fence row had the expected counter.
    Moved,
    /// Another process has closed the fence row or moved it on.
    Lost,
    /// The code of the user has ended the transaction.
    Ended,
    /// The code of the user has left an inner transaction open.
    Nested,
}

/// The error of a call in a transaction that only the client still counts as open.
pub(crate) fn already_ended() -> StoreError {
    StoreError::new("find transaction", ErrorClass::Setup, ENDED)
}

/// Opens a transaction that writes.
pub(crate) async fn begin<D: Driver>(conn: &mut D::Connection) -> Result<(), sqlx::Error> {
    D::begin_work(conn, AssertSqlSafe(Arc::from(D::DIALECT.begin))).await
}

/// Opens a transaction with the mark, and runs `also` in the same round trip. After its end, the connection needs
/// [`restore_autocommit`] before it returns to the pool.
pub(crate) async fn begin_marked<D: Driver>(
    conn: &mut D::Connection,
    also: Option<&str>,
) -> Result<(), sqlx::Error> {
    let mut statements = vec![D::DIALECT.begin, D::DIALECT.mark.set];
    if D::FAMILY == Family::MySql {
        statements.push(SUSPEND_AUTOCOMMIT);
    }
    statements.extend(also);
    D::begin_work(conn, AssertSqlSafe(Arc::from(statements.join("; ")))).await
}

/// Undoes what [`begin_marked`] has done to the session.
pub(crate) async fn restore_autocommit<D: Driver>(conn: &mut D::Connection) -> Result<(), sqlx::Error> {
    if D::FAMILY != Family::MySql {
        return Ok(());
    }
    D::script(conn, safe(&RESTORE_AUTOCOMMIT.into())).await
}

/// Refuses to commit while the work has an inner transaction open, because sqlx would end only that one.
pub(crate) async fn check<D: Driver>(conn: &mut D::Connection) -> Result<(), StoreError> {
    let depth = D::depth(conn).await.map_err(|error| store_error::<D>("commit", error))?;
    let problem = match depth {
        1 => return Ok(()),
        0 => "the work has ended the transaction itself; leave that to Outbox::transaction",
        _ => "the work has left a transaction open that it began within this one; commit it or roll it back",
    };
    Err(StoreError::new("commit", ErrorClass::Setup, problem))
}

/// Opens a transaction for [`commit_intact`].
pub(crate) async fn begin_checked<D: Driver>(conn: &mut D::Connection) -> Result<(), sqlx::Error> {
    match D::FAMILY {
        Family::MySql => begin_marked::<D>(conn, None).await,
        Family::Postgres | Family::Sqlite => begin::<D>(conn).await,
    }
}

/// Commits, or fails if the transaction has been aborted or has ended. A server's `COMMIT` succeeds in both cases, so a
/// statement that does not precedes it in the same round trip.
///
/// sqlx still counts the transaction as open afterward, and only its own `COMMIT` changes that. PostgreSQL
/// would warn of one outside a transaction, so an empty transaction is left open for it.
pub(crate) async fn commit_intact<D: Driver>(conn: &mut D::Connection) -> Result<(), StoreError> {
    let sql = match D::FAMILY {
        Family::Postgres => "SAVEPOINT keylane_work; COMMIT; BEGIN".to_owned(),
        _ => format!("RELEASE SAVEPOINT keylane_work; COMMIT; {RESTORE_AUTOCOMMIT}"),
    };
    let committed = D::script(conn, safe(&sql.into())).await;
    committed.map_err(|error| match error.as_database_error().map(D::code_of).as_deref() {
        Some("25P02") => StoreError::told("commit", ErrorClass::Record, error, ABORTED.to_owned()),
        Some("25P01" | "1305") => StoreError::told("commit", ErrorClass::Setup, error, ENDED.to_owned()),
        _ => store_error::<D>("commit", error),
    })
}

/// Rolls back. Returns whether the connection is clean and accepts writes: a demoted primary keeps its connections open.
pub(crate) fn roll_back<D: Driver>(conn: &mut D::Connection) -> futures::future::BoxFuture<'_, bool> {
    // A producer has no privilege for a probing write.
    let read_only = match D::FAMILY {
        Family::Postgres => "SELECT '', current_setting('transaction_read_only')",
        Family::MySql => {
            "SHOW VARIABLES WHERE variable_name IN ('read_only', 'innodb_read_only', 'tx_read_only', 'transaction_read_only')"
        }
        Family::Sqlite => "SELECT '', 'off'",
    };
    Box::pin(async move {
        let is_outermost = matches!(D::depth(conn).await, Ok(1));
        if D::roll_back_work(conn).await.is_err()
            || !is_outermost
            || restore_autocommit::<D>(conn).await.is_err()
        {
            return false;
        }
        let settings =
            D::query_text(conn, safe(&read_only.into()), &[Kind::Text; 2]).await.unwrap_or_default();
        !settings.is_empty() && settings.iter().all(|setting| setting.text(1).eq_ignore_ascii_case("off"))
    })
}

/// Whether code of the user has ended the marked transaction by a statement. Removes the mark, if a statement
/// does.
pub(crate) async fn take_mark<D: Driver>(conn: &mut D::Connection) -> Result<Option<Fence>, sqlx::Error> {
    let Some(take) = D::DIALECT.mark.take else {
        return Ok((!is_marked::<D>(conn).await?).then_some(Fence::Ended));
    };
    match D::script(conn, AssertSqlSafe(Arc::from(take))).await {
        Ok(()) => Ok(None),
        Err(error) if is_of_mark(&error) => Ok(Some(Fence::Ended)),
        Err(error) => Err(error),
    }
}

/// Whether a call that has failed had ended its transaction. `cause` is the database error that it has returned. The mark is
/// also lost if the server rolls the transaction back, which commits nothing.
pub(crate) async fn has_ended<D: Driver>(
    conn: &mut D::Connection,
    cause: Option<ErrorClass>,
) -> Result<bool, sqlx::Error> {
    let may_be_rolled_back = match D::FAMILY {
        Family::Postgres => false,
        // Any constraint or trigger can ask for a rollback.
        Family::Sqlite => cause.is_some(),
        // The server is asked too, because the handler's error may be plain text.
        Family::MySql => {
            let errors = D::query_text(conn, safe(&"SHOW ERRORS".into()), &[Kind::Text, Kind::Int]).await?;
            cause == Some(ErrorClass::Retry) || errors.iter().any(|error| ROLLBACKS.contains(&error.int(1)))
        }
    };
    Ok(!may_be_rolled_back && take_mark::<D>(conn).await?.is_some())
}

pub(crate) async fn is_marked<D: Driver>(conn: &mut D::Connection) -> Result<bool, sqlx::Error> {
    let found = query::<D>(conn, safe(&Arc::from(D::DIALECT.mark.read)), Vec::new(), &[Kind::Int]).await?;
    Ok(found.first().is_some_and(|row| row.int(0) == 1))
}

/// Whether the server says that there is no mark.
pub(crate) fn is_of_mark(error: &sqlx::Error) -> bool {
    match error {
        sqlx::Error::Database(error) => error.message().contains(MARK),
        _ => false,
    }
}

/// Whether code of the user has ended the transaction through sqlx, or left an inner one open. `None` if neither.
pub(crate) async fn check_depth<D: Driver>(conn: &mut D::Connection) -> Result<Option<Fence>, sqlx::Error> {
    Ok(match D::depth(conn).await? {
        0 => Some(Fence::Ended),
        1 => None,
        _ => Some(Fence::Nested),
    })
}
