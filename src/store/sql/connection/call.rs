//! Calls of a database: each has a time limit, and each error has a class that says what to do about it.

use std::{future::Future, sync::Arc, time::Duration};

use sqlx::AssertSqlSafe;

use super::cause;
use crate::store::{
    ErrorClass, Ignored, StoreError,
    sql::{
        driver::{Driver, Kind, Row, Value},
        statements::{filled, together},
    },
};

/// The codes of a statement that the server has cancelled: on PostgreSQL, MariaDB, MySQL and OceanBase.
const STATEMENT_TIMEOUTS: [&str; 4] = ["57014", "1969", "3024", "4012"];

/// The codes of a lock wait that has timed out: on PostgreSQL, and on the MySQL family.
const LOCK_TIMEOUTS: [&str; 2] = ["55P03", "1205"];

/// Runs a piece of work on a database within a time limit.
pub(crate) async fn within<D: Driver, T>(
    name: &'static str,
    limit: Duration,
    work: impl Future<Output = Result<T, sqlx::Error>> + Send,
) -> Result<T, StoreError> {
    match tokio::time::timeout(limit, work).await {
        Ok(done) => done.map_err(|error| store_error::<D>(name, error)),
        Err(_) => {
            let line = format!("no response within {} ms", limit.as_millis());
            Err(StoreError { timed_out: true, ..StoreError::new(name, ErrorClass::Reconnect, line) })
        }
    }
}

/// Classifies an error of sqlx. The dialect's table classifies errors of the server; any other error is a
/// broken connection, a value that does not fit, or a mistake of setup.
pub(crate) fn store_error<D: Driver>(call: &'static str, error: sqlx::Error) -> StoreError {
    let error = crate::store::sql::url::explain_cleartext(error);
    let class = match &error {
        sqlx::Error::Database(server) => D::class_of(&**server),
        sqlx::Error::Configuration(cause) if cause.is::<Ignored>() => ErrorClass::Refused,
        sqlx::Error::Configuration(_) | sqlx::Error::Migrate(_) | sqlx::Error::Tls(_) => ErrorClass::Setup,
        // The certificate of the server is not trusted, or the server does not trust this client.
        sqlx::Error::Io(error) if error.kind() == std::io::ErrorKind::InvalidData => ErrorClass::Setup,
        sqlx::Error::PoolTimedOut => ErrorClass::Resource,
        sqlx::Error::Encode(_)
        | sqlx::Error::Decode(_)
        | sqlx::Error::ColumnDecode { .. }
        | sqlx::Error::TypeNotFound { .. }
        | sqlx::Error::ColumnNotFound(_)
        | sqlx::Error::ColumnIndexOutOfBounds { .. } => ErrorClass::Record,
        _ => ErrorClass::Reconnect,
    };
    let line = cause::line::<D>(&error).replace(char::is_control, " ");
    let code = error.as_database_error().map(D::code_of);
    let lock_timed_out = code.as_deref().is_some_and(|code| LOCK_TIMEOUTS.contains(&code));
    let timed_out = code.is_some_and(|code| STATEMENT_TIMEOUTS.contains(&code.as_str()));
    StoreError { timed_out, lock_timed_out, ..StoreError::told(call, class, error, line) }
}

/// Runs one query.
pub(crate) async fn query<D: Driver>(
    conn: &mut D::Connection,
    sql: AssertSqlSafe<Arc<str>>,
    values: Vec<Value>,
    kinds: &'static [Kind],
) -> Result<Vec<Row>, sqlx::Error> {
    D::query(conn, sql, values, kinds).await
}

/// Runs a statement once per set of values, in few round trips. Returns the total of matched rows.
pub(crate) async fn execute_each<D: Driver, const N: usize>(
    conn: &mut D::Connection,
    sql: &str,
    values: &[[(&str, String); N]],
) -> Result<u64, sqlx::Error> {
    // Each statement may list the events of a whole settle, so more could exceed the packet limit.
    const PER_ROUND_TRIP: usize = 16;
    let mut matched = 0;
    for some in values.chunks(PER_ROUND_TRIP) {
        let text = together(some.iter().map(|values| filled(sql, values)));
        matched += D::execute(conn, text, Vec::new()).await?;
    }
    Ok(matched)
}

/// Opens a transaction that writes. If later work fails, the connection is closed, and with it the
/// transaction.
pub(crate) async fn begin<D: Driver>(conn: &mut D::Connection) -> Result<(), sqlx::Error> {
    D::script(conn, AssertSqlSafe(Arc::from(D::DIALECT.begin))).await
}

/// Commits the transaction.
pub(crate) async fn commit<D: Driver>(conn: &mut D::Connection) -> Result<(), sqlx::Error> {
    D::script(conn, AssertSqlSafe(Arc::from("COMMIT"))).await
}

/// Rolls the transaction back, so that the connection can be kept.
pub(crate) async fn rollback<D: Driver>(conn: &mut D::Connection) -> Result<(), sqlx::Error> {
    D::script(conn, AssertSqlSafe(Arc::from("ROLLBACK"))).await
}
