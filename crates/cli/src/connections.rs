//! Whether the server lets this user open the connections that a worker needs.

use keylane::sqlx;

use crate::database::{AnyOutbox, Family};

/// Fetch, settle, control and heartbeat. PostgreSQL adds two for notifications, and peers one for early takeover.
const ESSENTIAL: u32 = 4;

pub(crate) const REMEDY: &str = "raise CONNECTION LIMIT (MAX_USER_CONNECTIONS on MySQL) to cover all workers and the pools of their services";

/// The problem, if the limit of the user or the database is too low for even one worker.
pub(crate) async fn shortage(outbox: &dyn AnyOutbox) -> Result<Option<String>, sqlx::Error> {
    let sql = match outbox.family() {
        Family::Postgres => {
            "SELECT least(nullif(rolconnlimit, -1), nullif(datconnlimit, -1))::text FROM pg_roles, pg_database \
             WHERE rolname = session_user AND datname = current_database() AND NOT rolsuper \
               AND greatest(rolconnlimit, datconnlimit) >= 0"
        }
        Family::MySql => {
            "SELECT CAST(@@max_user_connections AS CHAR) FROM DUAL WHERE @@max_user_connections > 0"
        }
        Family::Sqlite => return Ok(None),
    };
    let limit = outbox.texts(sql.to_owned()).await?.pop().and_then(|limit| limit.parse::<u32>().ok());
    let needed = ESSENTIAL + if outbox.family() == Family::Postgres { 3 } else { 1 };
    Ok(limit.filter(|limit| *limit < needed).map(|limit| {
        format!("this user is limited to {limit} connections, but one worker opens up to {needed}")
    }))
}
