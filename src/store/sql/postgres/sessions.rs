//! Sessions on PostgreSQL: the settings of the workers, and the proof that an address keeps a session.
//!
//! A pooler on the way may lend a connection of the server for one transaction or one statement only. A
//! setting that one client makes on such a connection then holds for other clients, and not for the client
//! that made it. No statement tells whether there is such a pooler, so it is found by its behaviour.

use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection, PgPool, Row, postgres::PgConnectOptions};
use tokio::time::Instant;
use uuid::Uuid;

use crate::store::{
    SchemaError, lock_timeout,
    sql::{
        connection::files::{TlsFiles, blame, renewed},
        driver::{Role, Session},
    },
};

/// How often two connections trade places. On a quiet pooler the first round shows it; on a busy pooler each
/// round shows it with a probability of at least a half.
const ROUNDS: usize = 16;
/// No further round starts after this time: a round takes four round trips, and the server may be distant.
const ROUNDS_WITHIN: std::time::Duration = std::time::Duration::from_millis(750);
/// The capacity of the statement cache: more than any connection of the workers prepares.
const STATEMENTS: usize = 100;
const BACKEND: &str = "SELECT pg_backend_pid()";
const BEGIN: &str = "BEGIN; SELECT pg_backend_pid()";
const ROLLBACK: &str = "ROLLBACK";
const STANDBY: &str = "the server is a standby: connect to the primary";
/// The error text of a pooler in statement mode about `BEGIN`. The pooler then closes the connection.
const NO_TRANSACTIONS: &str = "statement pooling mode";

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

/// Whether connections of the pool keep prepared statements, which is not so behind a pooler that loses
/// them. The options show this setting only in their address.
pub(super) fn caches_statements(pool: &PgPool) -> bool {
    let address = pool.connect_options().printable().to_url_lossy();
    address.query_pairs().all(|(name, value)| name != "statement-cache-capacity" || value != "0")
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
    // The statistics of a queue table are always wrong: read the index in order in spite of them, plan
    // once, and never compile.
    let switches = ["enable_seqscan", "enable_bitmapscan", "enable_sort", "jit"].map(|name| (name, "off"));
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

/// Finds a pooler that does not keep sessions. Two connections begin and end transactions by turns. If
/// sessions are kept, each connection stays on the same process of the server. The test makes no setting that
/// other clients could find.
pub(super) async fn find_pooler(pool: &PgPool) -> Result<Option<SchemaError>, sqlx::Error> {
    let (options, began) = (options(pool), Instant::now());
    // `try_join!` would abandon one handshake when the other fails.
    let (one, other) = futures::join!(open(&options), open(&options));
    let (mut one, mut other) = (one?, other?);
    // Processes that were started for these connections suggest a direct route, which one round confirms.
    let own = futures::join!(is_own(&mut one, began), is_own(&mut other, began));
    let mode = match stay(&mut one, &mut other, if own == (true, true) { 1 } else { ROUNDS }).await {
        Ok(stayed) => (!stayed).then_some("transaction"),
        Err(sqlx::Error::Database(refusal)) if refusal.message().contains(NO_TRANSACTIONS) => {
            Some("statement")
        }
        Err(error) => return Err(error),
    };
    // The connections are dropped either way, so an error of closing does not matter.
    for conn in [one, other] {
        drop(sqlx::Connection::close(conn).await);
    }
    Ok(mode.map(|mode| SchemaError::Pooler { mode }))
}

/// Whether both connections stay on the processes of the server that they had first. The order of begins and
/// ends is random, because other clients of the pooler could move in step with a fixed order.
async fn stay(one: &mut PgConnection, other: &mut PgConnection, rounds: usize) -> Result<bool, sqlx::Error> {
    let home = ask(one, BACKEND).await?;
    let others_home = ask(other, BEGIN).await?;
    if others_home == home {
        return Ok(false);
    }
    sqlx::raw_sql(ROLLBACK).execute(&mut *other).await?;
    let mut pair = [(one, home), (other, others_home)];
    // The last bits of a uuid v7 are random.
    let mut chance = Uuid::now_v7().as_u128();
    let mut toss = || {
        chance >>= 1;
        chance & 1 == 1
    };
    let began = Instant::now();
    for _ in (0..rounds).take_while(|round| *round == 0 || began.elapsed() < ROUNDS_WITHIN) {
        if toss() {
            pair.reverse();
        }
        for (conn, home) in &mut pair {
            if ask(conn, BEGIN).await? != *home {
                return Ok(false);
            }
        }
        if toss() {
            pair.reverse();
        }
        for (conn, _) in &mut pair {
            sqlx::raw_sql(ROLLBACK).execute(&mut **conn).await?;
        }
    }
    Ok(true)
}

/// Whether the server's process has started since then, from a start-up packet of the workers. Its age alone is not enough,
/// because a pooler also starts processes for other clients. PgBouncer sets the client's name only afterward.
async fn is_own(conn: &mut PgConnection, since: Instant) -> bool {
    const AGE: &str = "SELECT floor(least(extract(epoch FROM now() - backend_start), 3600) * 1000)::int4 \
                       FROM pg_stat_get_activity(pg_backend_pid()), pg_settings \
                       WHERE name = 'application_name' AND reset_val = 'keylane'";
    ask(conn, AGE).await.is_ok_and(|millis| u128::from(millis.unsigned_abs()) <= since.elapsed().as_millis())
}

async fn ask(conn: &mut PgConnection, sql: &'static str) -> Result<i32, sqlx::Error> {
    let rows = sqlx::raw_sql(sql).fetch_all(conn).await?;
    rows.last().map_or(Err(sqlx::Error::RowNotFound), |row| row.try_get_unchecked(0))
}
