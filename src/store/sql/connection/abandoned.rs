//! Ends the session of a transactional call that was cut off.
//!
//! Closing the connection is not enough: a server that waits for a lock does not read its socket, and keeps the locks that it
//! has. PostgreSQL can be told to watch the socket. On MySQL and MariaDB the session takes a named lock, by which another
//! finds and kills it. Unlike a connection id, that costs no round trip, and names no stranger after a restart or a failover.

use std::{sync::OnceLock, time::Duration};

use super::call::within;
use crate::store::sql::{
    dialect::Family,
    driver::{Driver, Kind, Role, Session},
    statements::safe,
};

/// How often PostgreSQL checks the socket during a statement.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Ends the session of a call when it is dropped, unless the call has returned.
pub(crate) struct SessionGuard<D: Driver> {
    /// What the session must run at the start of its transaction.
    pub(crate) statement: Option<String>,
    /// The pool and the name of the lock, if the session has to be killed.
    lock: Option<(D::Pool, String)>,
    timeout: Duration,
}

impl<D: Driver> SessionGuard<D> {
    /// `is_supported` remembers whether the server accepts the statement. PostgreSQL on Windows and some clusters do not.
    pub(crate) async fn new(
        conn: &mut D::Connection,
        pool: &D::Pool,
        is_supported: &OnceLock<bool>,
        timeout: Duration,
    ) -> Result<Self, sqlx::Error> {
        let unguarded = Self { statement: None, lock: None, timeout };
        let (statement, name) = match D::FAMILY {
            Family::Sqlite => return Ok(unguarded),
            Family::Postgres => {
                (format!("SET LOCAL client_connection_check_interval = {}", CHECK_INTERVAL.as_millis()), None)
            }
            Family::MySql => {
                let name = format!("keylane call {}", uuid::Uuid::now_v7());
                // The lock of the session's previous call is released here, which saves a statement after each commit.
                let release = "DO RELEASE_LOCK(coalesce(@keylane_call, 'keylane call'))";
                (format!("{release}; SET @keylane_call = '{name}'; DO GET_LOCK('{name}', 0)"), Some(name))
            }
        };
        if is_supported.get().is_none() {
            let found = supports::<D>(conn, &statement).await?;
            is_supported.get_or_init(|| found);
        }
        Ok(match is_supported.get() {
            Some(true) => {
                Self { statement: Some(statement), lock: name.map(|name| (pool.clone(), name)), timeout }
            }
            _ => unguarded,
        })
    }

    /// No statement of the call is in flight.
    pub(crate) fn disarm(&mut self) {
        self.lock = None;
    }

    /// Waits for the end of the session, whose connection must be closed.
    pub(crate) async fn end(mut self) {
        match self.lock.clone() {
            Some((pool, name)) => kill::<D>(pool, name, self.timeout).await,
            None if self.statement.is_some() => tokio::time::sleep(CHECK_INTERVAL).await,
            None => {}
        }
        self.disarm();
    }
}

impl<D: Driver> Drop for SessionGuard<D> {
    fn drop(&mut self) {
        if let Some((pool, name)) = self.lock.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(kill::<D>(pool, name, self.timeout));
        }
    }
}

async fn supports<D: Driver>(conn: &mut D::Connection, statement: &str) -> Result<bool, sqlx::Error> {
    let version = D::query_text(conn, safe(&"SELECT version()".into()), &[Kind::Text]).await?;
    // Its named locks outlive their sessions.
    if version.iter().any(|row| row.text(0).contains("OceanBase")) {
        return Ok(false);
    }
    // PostgreSQL runs several statements as a transaction, outside of which SET LOCAL would warn.
    match D::script(conn, safe(&format!("{statement}; SELECT 1").into())).await {
        // If the session lives on, it was the statement that the server refused.
        Err(sqlx::Error::Database(_)) => D::script(conn, safe(&"SELECT 1".into())).await.map(|()| false),
        answer => answer.map(|()| true),
    }
}

/// A user needs no privilege to kill its own sessions.
async fn kill<D: Driver>(pool: D::Pool, name: String, timeout: Duration) {
    let killed = within::<D, _>("end session", timeout, async {
        let mut conn =
            D::open_session(&pool, Session { role: Role::Plain, timeout, async_commit: false }).await?;
        let holder =
            D::query_text(&mut conn, safe(&format!("SELECT IS_USED_LOCK('{name}')").into()), &[Kind::Int])
                .await?;
        if let Some(id) = holder.first().and_then(|row| row.optional_int(0)) {
            // The lock is free once the session has rolled back.
            let kill = format!("KILL {id}; DO GET_LOCK('{name}', {})", timeout.as_secs());
            D::script(&mut conn, safe(&kill.into())).await?;
        }
        D::close(conn).await
    });
    // Usually the session has just ended by itself, or the database is unavailable, which other calls report.
    if let Err(error) = killed.await {
        tracing::debug!(target: "keylane", error = %error, "could not end the session of a cancelled call");
    }
}
