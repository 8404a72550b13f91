//! What the quickstart asks of a database besides the outbox: a table of its own, queries of the
//! partitions and records, and the removal of all of it.

use std::{str::FromStr, time::Duration};

use keylane::sqlx::{
    self, AssertSqlSafe, MySqlPool, PgPool, QueryBuilder, SqlitePool,
    mysql::MySqlPoolOptions,
    postgres::PgPoolOptions,
    sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions},
};
use uuid::Uuid;

use crate::flights::Flight;

/// How long a connection may take.
const PATIENCE: Duration = Duration::from_secs(5);

/// The owner of a partition, as `outbox_partition` and `outbox_instance` show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) name: String,
    /// `ACTIVE`, `DRAINING`, `STOPPED` or `DEAD`.
    pub(crate) state: String,
}

/// A database that the show can run on. An ordinary service has one, and needs no trait for it.
pub(crate) trait Place:
    keylane::database::Database<Pool: keylane::database::Pool<Database = Self>>
{
    const TITLE: &'static str;
    /// How many transactions write flights at once.
    const WRITERS: u64;

    async fn connect(url: &str) -> Result<Self::Pool, sqlx::Error>;

    async fn execute(pool: &Self::Pool, sql: String) -> Result<(), sqlx::Error>;

    /// Writes the business rows of flights.
    async fn insert_flights(
        conn: &mut Self::Connection,
        prefix: &str,
        flights: &[&Flight],
    ) -> Result<(), sqlx::Error>;

    /// The event of each record in the outbox.
    async fn events(pool: &Self::Pool, prefix: &str) -> Result<Vec<Uuid>, sqlx::Error>;

    /// The owner of each partition, in their order.
    async fn owners(pool: &Self::Pool, prefix: &str) -> Result<Vec<Option<Owner>>, sqlx::Error>;

    /// Removes everything whose name begins with the prefix, and closes the pool.
    async fn remove(pool: &Self::Pool, prefix: &str) -> Result<(), sqlx::Error>;
}

/// Creates the business table.
pub(crate) async fn create<DB: Place>(pool: &DB::Pool, prefix: &str) -> Result<(), sqlx::Error> {
    let columns = "flight_no INTEGER PRIMARY KEY, aircraft VARCHAR(32) NOT NULL, departed VARCHAR(16), \
                   origin CHAR(3) NOT NULL, dest CHAR(3) NOT NULL";
    DB::execute(pool, format!("CREATE TABLE {prefix}flight ({columns})")).await
}

macro_rules! place {
    ($database:ident, $title:literal, $writers:literal, $connect:expr, $listing:literal) => {
        impl Place for sqlx::$database {
            const TITLE: &'static str = $title;
            const WRITERS: u64 = $writers;

            async fn connect(url: &str) -> Result<Self::Pool, sqlx::Error> {
                $connect(url).await
            }

            async fn execute(pool: &Self::Pool, sql: String) -> Result<(), sqlx::Error> {
                sqlx::query(AssertSqlSafe(sql)).execute(pool).await.map(drop)
            }

            async fn insert_flights(
                conn: &mut Self::Connection,
                prefix: &str,
                flights: &[&Flight],
            ) -> Result<(), sqlx::Error> {
                let mut insert = QueryBuilder::<Self>::new(format!("INSERT INTO {prefix}flight "));
                insert.push_values(flights, |mut row, flight| {
                    row.push_bind(flight.row as i32).push_bind(flight.aircraft());
                    row.push_bind(&flight.departed).push_bind(&flight.origin).push_bind(&flight.dest);
                });
                insert.build().execute(conn).await.map(drop)
            }

            async fn events(pool: &Self::Pool, prefix: &str) -> Result<Vec<Uuid>, sqlx::Error> {
                let sql = format!("SELECT event_id FROM {prefix}record");
                sqlx::query_scalar(AssertSqlSafe(sql)).fetch_all(pool).await
            }

            async fn owners(pool: &Self::Pool, prefix: &str) -> Result<Vec<Option<Owner>>, sqlx::Error> {
                let sql = format!(
                    "SELECT i.name, i.state FROM {prefix}partition p \
                     LEFT JOIN {prefix}instance i ON i.instance_id = p.owner ORDER BY p.partition_no"
                );
                let rows: Vec<(Option<String>, Option<String>)> =
                    sqlx::query_as(AssertSqlSafe(sql)).fetch_all(pool).await?;
                let owner = |(name, state): (Option<_>, Option<_>)| name.zip(state);
                let rows = rows.into_iter().map(owner);
                Ok(rows.map(|row| row.map(|(name, state)| Owner { name, state })).collect())
            }

            async fn remove(pool: &Self::Pool, prefix: &str) -> Result<(), sqlx::Error> {
                let statements: Vec<(String,)> =
                    sqlx::query_as($listing).bind(prefix).fetch_all(pool).await?;
                for (statement,) in statements {
                    Self::execute(pool, statement).await?;
                }
                pool.close().await;
                Ok(())
            }
        }
    };
}

place!(
    Sqlite,
    "a SQLite file",
    1,
    connect_sqlite,
    // Its file goes as a whole.
    "SELECT '' WHERE ? IS NULL"
);
place!(
    Postgres,
    "a PostgreSQL database",
    4,
    connect_postgres,
    "SELECT 'DROP TABLE ' || oid::regclass FROM pg_class WHERE relkind = 'r' AND starts_with(relname, $1) \
     UNION ALL SELECT 'DROP ROUTINE IF EXISTS ' || oid::regprocedure || ' CASCADE' FROM pg_proc \
     WHERE starts_with(proname, $1) \
     UNION ALL SELECT 'DROP DOMAIN ' || oid::regtype FROM pg_type WHERE typtype = 'd' AND starts_with(typname, $1)"
);
place!(
    MySql,
    "a MariaDB or MySQL database",
    4,
    connect_mysql,
    "SELECT CONCAT('DROP TABLE `', table_name, '`') FROM information_schema.tables \
     WHERE table_schema = DATABASE() AND LOCATE(?, table_name) = 1"
);

async fn connect_sqlite(url: &str) -> Result<SqlitePool, sqlx::Error> {
    let options = SqliteConnectOptions::from_str(url)?
        .create_if_missing(true)
        .journal_mode(SqliteJournalMode::Wal)
        .busy_timeout(Duration::from_secs(5))
        .foreign_keys(true);
    SqlitePoolOptions::new().acquire_timeout(PATIENCE).max_connections(2).connect_with(options).await
}

async fn connect_postgres(url: &str) -> Result<PgPool, sqlx::Error> {
    // Unlike sqlx, this accepts a Unix socket without a host.
    let hosts: keylane::failover::Hosts<sqlx::Postgres> = url.parse().map_err(sqlx::Error::config)?;
    PgPoolOptions::new()
        .acquire_timeout(PATIENCE)
        .max_connections(5)
        .connect_with(hosts.first().options.clone())
        .await
}

async fn connect_mysql(url: &str) -> Result<MySqlPool, sqlx::Error> {
    // The driver knows both by this name only.
    let url = url.replacen("mariadb://", "mysql://", 1);
    MySqlPoolOptions::new().acquire_timeout(PATIENCE).max_connections(5).connect(&url).await
}
