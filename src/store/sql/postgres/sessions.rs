//! Sessions on PostgreSQL: the settings of the workers, and the proof that an address keeps a session.

use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection, PgPool, Row, postgres::PgConnectOptions};
use tokio::time::Instant;

use crate::store::{
    SchemaError, lock_timeout,
    sql::{
        connection::files::{TlsFiles, blame, renewed},
        driver::{Role, Session},
    },
};

/// The capacity of the statement cache: more than any connection of the workers prepares.
const STATEMENTS: usize = 100;
const STANDBY: &str = "the server is a standby: connect to the primary";

/// The options of the pool for a connection of the workers. A pooler refuses unknown parameters in the
/// start-up packet, so none is added; the precision of floats, which sqlx asks for, is removed because it is
/// not needed. The workers have few statements, which are prepared once where sessions are kept, whatever the
/// pool does.
pub(super) fn options(pool: &PgPool) -> PgConnectOptions {
    let options = renewed(&pool.connect_options()).application_name("keylane").extra_float_digits(None);
    options.statement_cache_capacity(STATEMENTS)
}

pub(super) async fn open(options: &PgConnectOptions) -> Result<PgConnection, sqlx::Error> {
    let opened = options.connect().await;
    opened.map_err(|error| blame(error, options))
}

impl TlsFiles for PgConnectOptions {
    const PARAMETERS: [&str; 3] = ["sslrootcert", "sslcert", "sslkey"];

    fn printable(&self) -> Self {
        self.clone().host("host").username("user")
    }

    fn detached(&self) -> Self {
        self.clone().ssl_mode(self.get_ssl_mode())
    }
}

/// Sets up a connection for its role, in one round trip.
pub(super) async fn set_up(conn: &mut PgConnection, session: Session) -> Result<(), sqlx::Error> {
    if session.role == Role::Plain {
        return Ok(());
    }
    let rows = sqlx::raw_sql(AssertSqlSafe(settings(session))).fetch_all(conn).await?;
    // Writes on a standby fail by themselves, but reads on a standby would show the past.
    let standby = session.role == Role::Poll
        && rows.last().is_some_and(|row| row.try_get_unchecked(0).unwrap_or(false));
    match standby {
        true => Err(sqlx::Error::Io(std::io::Error::other(STANDBY))),
        false => Ok(()),
    }
}

fn settings(session: Session) -> String {
    let timeout = session.timeout.as_millis();
    let mut sql = format!(
        "SET statement_timeout = {timeout}; SET idle_in_transaction_session_timeout = {timeout}; \
         SET default_transaction_isolation = 'read committed'; "
    );
    // The statistics of a queue table are always wrong: never compile, read the index in order in spite of them, and plan once.
    sql += "SET jit = off; ";
    let switches = ["enable_seqscan", "enable_bitmapscan", "enable_sort"].map(|name| (name, "off"));
    for (name, value) in switches.into_iter().chain([("plan_cache_mode", "force_generic_plan")]) {
        sql += &format!("SET {name} = {}; ", if session.role == Role::Control { "DEFAULT" } else { value });
    }
    // A connection may change its role, so the configured durability is saved. Claims and evictions must not be lost, even
    // if it is off.
    sql += "SELECT set_config('keylane.commit', replace(current_setting('synchronous_commit'), 'off', 'on'), false) \
            WHERE coalesce(current_setting('keylane.commit', true), '') = ''; ";
    // So is the configured lock timeout.
    sql += "SELECT set_config('keylane.lock_timeout', current_setting('lock_timeout'), false) \
            WHERE coalesce(current_setting('keylane.lock_timeout', true), '') = ''; ";
    sql += &match session.role {
        Role::Settle => format!("SET lock_timeout = {}; ", lock_timeout(session.timeout).as_millis()),
        _ => "SELECT set_config('lock_timeout', current_setting('keylane.lock_timeout'), false); ".to_owned(),
    };
    sql.push_str(match session.role {
        Role::Poll => "SELECT pg_is_in_recovery()",
        Role::Settle | Role::Claim if session.async_commit => "SET synchronous_commit = off",
        _ => "SELECT set_config('synchronous_commit', current_setting('keylane.commit'), false)",
    });
    sql
}

/// Finds a pooler that does not keep sessions.
pub(super) async fn find_pooler(pool: &PgPool) -> Result<Option<SchemaError>, sqlx::Error> {
    let (options, began) = (options(pool), Instant::now());
    // `try_join!` would abandon one handshake when the other fails.
    let (one, other) = futures::join!(open(&options), open(&options));
    let (mut one, mut other) = (one?, other?);
    // Processes that were started for these connections suggest a direct route.
    let own = futures::join!(is_own(&mut one, began), is_own(&mut other, began));
    let mode = keylane_sql::pooler::mode(one, other, own == (true, true)).await?;
    Ok(mode.map(|mode| SchemaError::Pooler { mode }))
}

/// Whether the server's process has started since then, from a start-up packet of the workers. Its age alone is not enough,
/// because a pooler also starts processes for other clients. PgBouncer sets the client's name only afterward.
async fn is_own(conn: &mut PgConnection, since: Instant) -> bool {
    const AGE: &str = "SELECT floor(least(extract(epoch FROM now() - backend_start), 3600) * 1000)::int4 \
                       FROM pg_stat_get_activity(pg_backend_pid()), pg_settings \
                       WHERE name = 'application_name' AND reset_val = 'keylane'";
    let rows = sqlx::raw_sql(AGE).fetch_all(conn).await.unwrap_or_default();
    let age = rows.last().and_then(|row| row.try_get_unchecked::<i32, _>(0).ok());
    age.is_some_and(|millis| u128::from(millis.unsigned_abs()) <= since.elapsed().as_millis())
}
