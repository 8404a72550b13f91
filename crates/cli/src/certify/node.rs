//! The hosts of the URL and connections to them, the same for each database.

use std::{sync::Arc, time::Duration};

use keylane::{
    Config,
    database::Database,
    failover::{Hosts, Replicated, Role},
    inner::{NewRecord, Store, StoreSettings, Tables},
    sqlx::{self, AssertSqlSafe, ConnectOptions, MySql, MySqlConnection, PgConnection, Pool, Postgres, Row},
};

use super::report::Outcome;
use crate::database::{Family, postgres_hosts};

/// Longer than any lock that a check holds on purpose.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Node {
    pub(super) address: String,
    pub(super) role: Role,
    pool: AnyPool,
}

enum AnyPool {
    Postgres(Pool<Postgres>),
    MySql(Pool<MySql>),
}

/// A connection with the server's defaults, as a producer has it.
pub(super) enum Session {
    Postgres(PgConnection, <Postgres as Database>::Producer),
    MySql(MySqlConnection, <MySql as Database>::Producer),
}

pub(super) async fn discover(url: &str) -> Outcome<Vec<Node>> {
    match Family::of(url)? {
        Family::Postgres => Ok(nodes(postgres_hosts(url)?, AnyPool::Postgres).await),
        Family::MySql => Ok(nodes(url.parse()?, AnyPool::MySql).await),
        Family::Sqlite => {
            Err("certify tests PostgreSQL and MySQL servers: for SQLite, run `keylane doctor`".into())
        }
    }
}

async fn nodes<DB: Replicated>(hosts: Hosts<DB>, any: fn(Pool<DB>) -> AnyPool) -> Vec<Node> {
    let nodes = hosts.roles().await.into_iter().map(|(host, role)| Node {
        address: host.address.clone(),
        role,
        pool: any(Pool::connect_lazy_with(host.options.clone())),
    });
    nodes.collect()
}

fn tables(config: &Config) -> Outcome<Tables> {
    Ok(Tables::new(config.schema.as_deref(), &config.table_prefix)?)
}

impl Node {
    /// The store of a worker, on connections of its own.
    pub(super) fn store(&self, config: &Config) -> Outcome<Arc<dyn Store>> {
        let settings = StoreSettings {
            tables: tables(config)?,
            completed: config.retention.completed,
            call_timeout: config.database.call_timeout.max(CALL_TIMEOUT),
            async_settle: config.database.async_settle,
            on_connect: config.database.on_connect.as_slice().into(),
            ..StoreSettings::default()
        };
        Ok(match &self.pool {
            AnyPool::Postgres(pool) => Postgres::open(pool, settings)?,
            AnyPool::MySql(pool) => MySql::open(pool, settings)?,
        })
    }

    pub(super) async fn session(&self, config: &Config) -> Outcome<Session> {
        let tables = tables(config)?;
        let mut session = match &self.pool {
            AnyPool::Postgres(pool) => {
                Session::Postgres(pool.connect_options().connect().await?, Postgres::producer(&tables))
            }
            AnyPool::MySql(pool) => {
                Session::MySql(pool.connect_options().connect().await?, MySql::producer(&tables))
            }
        };
        if let Session::MySql(..) = session {
            session
                .execute("SET autocommit = 1, completion_type = 'NO_CHAIN', sql_select_limit = 10000")
                .await?;
        }
        for statement in &config.database.on_connect {
            session.execute(statement).await?;
        }
        Ok(session)
    }
}

impl Session {
    pub(super) async fn execute(&mut self, sql: &str) -> Outcome {
        let sql = sqlx::raw_sql(AssertSqlSafe(sql));
        match self {
            Self::Postgres(conn, _) => sql.execute(conn).await.map(drop)?,
            Self::MySql(conn, _) => sql.execute(conn).await.map(drop)?,
        }
        Ok(())
    }

    /// The first column of a query. Without parameters, the servers send every type as text.
    pub(super) async fn texts(&mut self, sql: &str) -> Outcome<Vec<String>> {
        let sql = sqlx::raw_sql(AssertSqlSafe(sql));
        let texts: Result<_, _> = match self {
            Self::Postgres(conn, _) => {
                sql.fetch_all(conn).await?.iter().map(|row| row.try_get_unchecked::<String, _>(0)).collect()
            }
            Self::MySql(conn, _) => {
                sql.fetch_all(conn).await?.iter().map(|row| row.try_get_unchecked::<String, _>(0)).collect()
            }
        };
        Ok(texts?)
    }

    /// The insert of `Outbox::schedule`.
    pub(super) async fn insert(&mut self, records: &[NewRecord]) -> Outcome {
        match self {
            Self::Postgres(conn, producer) => Postgres::insert(conn, producer, records).await?,
            Self::MySql(conn, producer) => MySql::insert(conn, producer, records).await?,
        }
        Ok(())
    }

    /// The text before the own name of a table. The settings allow only plain identifiers.
    pub(super) fn qualifier(&self, config: &Config) -> String {
        let quote = if let Self::Postgres(..) = self { '"' } else { '`' };
        let schema = config.schema.as_ref().map(|schema| format!("{quote}{schema}{quote}."));
        schema.unwrap_or_default() + &config.table_prefix
    }
}
