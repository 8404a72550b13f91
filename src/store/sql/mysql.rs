//! MySQL 8.0.20 and later, MariaDB 10.6 and later.

use std::{sync::Arc, time::Duration};

use sqlx::{
    AssertSqlSafe, ConnectOptions, MySql, MySqlConnection,
    mysql::{MySqlArguments, MySqlRow},
};

use super::{
    connection::files::{TlsFiles, blame, renewed},
    decode::{due_records, records},
    dialect::{Dialect, Family, Mark},
    driver::{Driver, DriverResult, Kind, Role, Session, Value},
    engine,
    fetches::{sqlx_cells, sqlx_fetches},
    glue::{sqlx_codec, sqlx_database, sqlx_driver},
    insert::{Producer, key_value},
    rows::{kept_parts, sqlx_insert},
    statements::{Statements, fill, filled},
    wire::Native,
};
use crate::{
    rules::fetch::horizon::Horizon,
    store::{SchemaError, lock_timeout},
};

/// How long MySQL lets a connection of the workers that writes rest, also within a transaction. It is longer than
/// any rest between two statements of the library, and shorter than the time until an instance is declared dead.
const REST_SECONDS: u64 = 30;

/// What the statements assume, whatever the defaults of the server are. The mode leaves out `NO_ZERO_DATE`, under
/// which early releases of MySQL 8.0 cannot alter a table that has an expression as the default of a time.
const SESSION: &str = "SET NAMES utf8mb4, SESSION group_concat_max_len = 65536, \
     SESSION sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', \
    SESSION completion_type = 'NO_CHAIN', SESSION sql_safe_updates = 0, SESSION sql_big_selects = 1, \
    SESSION sql_auto_is_null = 0";

sqlx_codec!(MySql, MySqlArguments);
sqlx_cells!(MySqlRow);
sqlx_database!(MySql, MySqlConnection, "MySQL", |_| Ok(()));

impl TlsFiles for sqlx::mysql::MySqlConnectOptions {
    const PARAMETERS: [&str; 3] = ["ssl-ca", "ssl-cert", "ssl-key"];

    fn printable(&self) -> Self {
        self.clone().host("host").username("user")
    }

    fn detached(&self) -> Self {
        self.clone().ssl_mode(self.get_ssl_mode())
    }
}

impl Driver for MySql {
    const FAMILY: Family = Family::MySql;
    const DIALECT: Dialect = Dialect {
        question_marks: true,
        // A word before a period is always read as a name.
        quote: "",
        now: "UTC_TIMESTAMP(6)",
        age: "TIMESTAMPDIFF(MICROSECOND, @, UTC_TIMESTAMP(6))",
        // OceanBase limits an INTERVAL to 32 bits, which is 35 minutes in microseconds.
        ago: "TIMESTAMPADD(MICROSECOND, 0 - @, UTC_TIMESTAMP(6))",
        later: "TIMESTAMPADD(MICROSECOND, @, UTC_TIMESTAMP(6))",
        at: "TIMESTAMPADD(MICROSECOND, @, TIMESTAMP'1970-01-01 00:00:00.000000')",
        epoch: "TIMESTAMPDIFF(MICROSECOND, TIMESTAMP'1970-01-01 00:00:00.000000', @)",
        unlocked: "FOR UPDATE SKIP LOCKED",
        or_of_ranges: false,
        in_ids: super::dialect::IN_IDS,
        joined: "CAST(GROUP_CONCAT(@) AS CHAR)",
        int: "CAST(@ AS SIGNED)",
        exact: "CAST(@ AS BINARY)",
        insert_new: ("INSERT IGNORE INTO", ""),
        lock: "FOR UPDATE",
        by: "FORCE INDEX (@)",
        min_id: "(SELECT min(id) FROM @)",
        max_id: "(SELECT max(id) FROM @)",
        lookup: "STRAIGHT_JOIN @1 l FORCE INDEX (PRIMARY) ON @2",
        // MySQL takes a hint, and ignores FORCE INDEX in a DELETE of several tables. MariaDB takes the index
        // only as FORCE INDEX, in a comment that begins with M, which only MariaDB reads.
        delete: "DELETE /*+ INDEX({index}@1 @2) */ /*M! {outbox}@1 */ FROM {outbox}@1 /*M! FORCE INDEX (@2) */",
        identity: "concat('made at ', created_at)",
        // A restart keeps the number, because InnoDB loses no acknowledged commit unless its settings allow
        // it.
        server: "CAST(crc32(concat_ws(' ', @@hostname, @@port, @@server_id)) AS SIGNED)",
        begin: "START TRANSACTION",
        mark: Mark {
            set: "SAVEPOINT keylane_work",
            take: Some("RELEASE SAVEPOINT keylane_work"),
            condition: "",
            read: "",
        },
    };

    fn open_session(pool: &sqlx::MySqlPool, _: Session) -> DriverResult<'static, MySqlConnection> {
        // Workers count matched rows: a write that changes nothing must not look like a lost claim.
        let options = renewed(&pool.connect_options()).found_rows(true);
        Box::pin(async move {
            let mut conn = options.connect().await.map_err(|error| blame(error, &options))?;
            // Before the statements of the user, which would otherwise open a transaction.
            Self::script(&mut conn, AssertSqlSafe("SET SESSION autocommit = 1".into())).await?;
            Ok(conn)
        })
    }

    fn set_up(conn: &mut MySqlConnection, session: Session) -> DriverResult<'_, ()> {
        let wait = session.timeout.as_secs().max(1);
        let lock_wait =
            if session.role == Role::Settle { lock_timeout(session.timeout).as_secs().max(1) } else { wait };
        Box::pin(async move {
            // Next-key locks of REPEATABLE READ would make fetches and inserts wait for one another. MariaDB
            // turns a long list of ids into a subquery, which would make it scan the table. If this process
            // is frozen in a transaction, the server ends the transaction, so that others can close its fence
            // rows. MySQL has no such limit but the one for every rest of a connection.
            let rest = match session.role {
                Role::Settle | Role::Claim | Role::Control => {
                    format!("/*!80000 , SESSION wait_timeout = {REST_SECONDS} */")
                }
                Role::Poll | Role::Plain => String::new(),
            };
            let version = AssertSqlSafe("SELECT VERSION() LIMIT 1".into());
            let version = Self::query_text(conn, version, &[Kind::Text]).await?;
            // OceanBase has a lower maximum of rows, and timeouts of its own, in microseconds.
            let limits = match version.iter().any(|row| row.text(0).contains("OceanBase")) {
                true => format!(
                    "sql_select_limit = {}, SESSION ob_trx_lock_timeout = {lock_wait}000000, \
                     SESSION ob_query_timeout = {}000000",
                    i64::MAX,
                    wait + 1
                ),
                false => format!("sql_select_limit = {}", u64::MAX),
            };
            let setup = format!(
                "{SESSION}, SESSION {limits}; SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED; \
                 SET SESSION innodb_lock_wait_timeout = {lock_wait} {rest} \
                 /*M! , SESSION in_predicate_conversion_threshold = 0, SESSION idle_transaction_timeout = {wait} */"
            );
            sqlx::raw_sql(sqlx::AssertSqlSafe(setup)).execute(conn).await.map(|_| ())
        })
    }

    fn longest_rest(role: Role) -> Duration {
        match role {
            Role::Settle | Role::Claim | Role::Control => Duration::from_secs(REST_SECONDS / 2),
            Role::Poll | Role::Plain => Duration::MAX,
        }
    }

    fn check_server(conn: &mut MySqlConnection) -> DriverResult<'_, Option<SchemaError>> {
        Box::pin(async move {
            let (version, step): (String, i64) =
                sqlx::query_as("SELECT VERSION(), CAST(@@auto_increment_increment AS SIGNED)")
                    .fetch_one(conn)
                    .await?;
            if let Some(refusal) = engine::refusal(&version) {
                return Ok(Some(refusal));
            }
            if step != 1 {
                return Ok(Some(SchemaError::IdStep { step }));
            }
            Ok(needed_instead_of(&version).map(|needed| SchemaError::Server { server: version, needed }))
        })
    }

    fn locks(_: &Producer, sql: &Statements, keys: &[&str]) -> Vec<(String, Vec<Value>)> {
        let Some(sql) = &sql.lock_keys else { return Vec::new() };
        let values = |keys: &[&str]| keys.iter().map(|key| key_value(Self::FAMILY, key)).collect();
        kept_parts(keys).map(|keys| (lock_text(sql, keys.len()), values(keys))).collect()
    }

    sqlx_insert!(MySqlConnection);
    sqlx_driver!(MySql, MySqlConnection);
    sqlx_fetches!(MySqlConnection);
}

/// Reads records by a statement with lists.
async fn read(
    conn: &mut MySqlConnection,
    sql: &str,
    lists: &[(&'static str, String)],
    bytes: usize,
) -> Result<Vec<Arc<crate::model::record::Record>>, sqlx::Error> {
    records(sqlx::raw_sql(fill(sql, lists)).fetch(conn), bytes).await
}

/// The oldest supported release of this server's engine, if the server is older.
fn needed_instead_of(version: &str) -> Option<&'static str> {
    let (own, oldest, needed) = match version.rsplit_once("-v") {
        // It numbers its releases from 1, and has the kernel of OceanBase 4.
        _ if version.contains("OceanBase seekdb") => return None,
        // The text begins with the MySQL release that it imitates.
        Some((_, own)) if version.contains("OceanBase") => (own, [4, 0, 0], "OceanBase 4.0"),
        _ if version.contains("MariaDB") => (version, [10, 6, 0], "MariaDB 10.6"),
        // Before the INDEX hint, a completion could scan the table and wait for open producers.
        _ => (version, [8, 0, 20], "MySQL 8.0.20"),
    };
    (release(own) < oldest).then_some(needed)
}

/// The three numbers of a version text such as `10.11.19-MariaDB`.
fn release(version: &str) -> [u32; 3] {
    let mut numbers = version.split(['.', '-']).map(|part| part.parse().unwrap_or(0));
    [(); 3].map(|()| numbers.next().unwrap_or(0))
}

/// Locks keys until the end of the user's transaction, so that the ids of a key follow its commits.
/// `GET_LOCK` would outlive the transaction, so the transaction updates the row of each key.
async fn lock_keys(
    conn: &mut MySqlConnection,
    producer: &Producer,
    keys: &[&str],
) -> Result<(), sqlx::Error> {
    let sql = producer.statements::<MySql>(&mut Native::<MySql>(conn)).await?;
    for (text, values) in MySql::locks(producer, sql, keys) {
        bind(sqlx::query(AssertSqlSafe(text)), values).execute(&mut *conn).await?;
    }
    Ok(())
}

fn lock_text(sql: &str, keys: usize) -> String {
    filled(sql, &[("{rows}", vec!["(?, 1)"; keys].join(", "))])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_engine_is_compared_with_its_own_minimum() {
        for (version, needed) in [
            ("5.7.25-OceanBase seekdb-v1.4.0.0", None),
            ("5.7.25-OceanBase_CE-v4.3.5.6", None),
            ("5.7.25-OceanBase-v3.2.4.0", Some("OceanBase 4.0")),
            ("5.7.25", Some("MySQL 8.0.20")),
            ("8.4.2-vendor", None),
            ("10.5.9-MariaDB", Some("MariaDB 10.6")),
        ] {
            assert_eq!(needed_instead_of(version), needed, "{version}");
        }
    }
}
