//! An outbox on the database of an address.

#![cfg_attr(not(feature = "relay"), expect(dead_code, reason = "only the relay starts workers"))]

use std::{error::Error, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use keylane::{
    Config, Outbox, Registration, Running, SchemaError, StartError,
    admin::{Admin, Rights},
    database::{Database, Pool},
    failover::{FailoverError, Hosts, Replicated},
    sqlx::{
        self, AssertSqlSafe, ConnectOptions, Connection, MySql, Postgres, Row, Sqlite, SqlitePool,
        mysql::MySqlConnectOptions, postgres::PgConnectOptions,
    },
    tokio_util::sync::CancellationToken,
};
use keylane_inbox::{GroupOverview, Inbox, InboxError};
use tokio::sync::Mutex;

use crate::{
    primary::{Follow, lazy},
    settings::Shard,
};

/// The kind of database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    Postgres,
    MySql,
    Sqlite,
}

impl Family {
    pub(crate) fn of(url: &str) -> Result<Self, &'static str> {
        match url.split(':').next() {
            Some("postgres" | "postgresql") => Ok(Self::Postgres),
            Some("mysql" | "mariadb") => Ok(Self::MySql),
            Some("sqlite") => Ok(Self::Sqlite),
            _ => Err("the database url must begin with postgres://, mysql:// or sqlite://"),
        }
    }
}

pub(crate) fn postgres_hosts(url: &str) -> Result<Hosts<Postgres>, FailoverError> {
    // Older versions of PgBouncer reject this startup parameter.
    Ok(url.parse::<Hosts<Postgres>>()?.map_options(|options| options.extra_float_digits(None)))
}

/// The URL with only the host that is the primary now.
#[cfg(feature = "bench")]
pub(crate) async fn primary_url(url: &str) -> Result<String, FailoverError> {
    Ok(match Family::of(url) {
        Ok(Family::Postgres) => postgres_hosts(url)?.primary().await?.url().to_owned(),
        Ok(Family::MySql) => url.parse::<Hosts<MySql>>()?.primary().await?.url().to_owned(),
        _ => url.to_owned(),
    })
}

/// The calls of a command to an outbox, the same for each database.
#[async_trait]
pub(crate) trait AnyOutbox: Send + Sync {
    fn family(&self) -> Family;
    fn config(&self) -> &Config;
    fn admin(&self) -> Admin;
    fn grant_script(&self, rights: Rights, to: &str) -> String;
    /// Finds the primary and follows it from then on. Must succeed before any other call that connects.
    async fn follow(&self) -> Result<(), FailoverError>;
    async fn renew_password(&self);
    /// Returns whether no index is missing.
    async fn migrate(&self) -> Result<bool, SchemaError>;
    /// The groups of the inbox with this prefix, in the schema of the outbox.
    async fn consumers(&self, prefix: &str) -> Result<Vec<GroupOverview>, InboxError>;
    async fn start(&self) -> Result<Running, StartError>;
    async fn check(&self) -> Result<(), SchemaError>;
    async fn publish_handlers(&self) -> Result<(), SchemaError>;
    /// Follows the primary and connects once, without the retries of a pool.
    async fn connect(&self) -> Result<(), FailoverError>;
    /// Runs a statement whose rows do not matter.
    async fn try_statement(&self, sql: String) -> Result<(), sqlx::Error>;
    /// The texts in the last column.
    async fn texts(&self, sql: String) -> Result<Vec<String>, sqlx::Error>;
}

/// An outbox that is built, and the way to end its workers.
#[derive(Clone)]
pub(crate) struct Opened {
    pub(crate) shard: Option<String>,
    pub(crate) outbox: Arc<dyn AnyOutbox>,
    pub(crate) token: CancellationToken,
    /// The database, if it is SQLite.
    pub(crate) file: Option<PathBuf>,
    pub(crate) has_password_source: bool,
}

struct On<DB: Database> {
    pool: DB::Pool,
    /// The connection of the checks. A pool would open several, and wait half a minute if the server has none left.
    direct: Mutex<Option<DB::Connection>>,
    outbox: Outbox<DB>,
    primary: Option<Box<dyn Follow>>,
}

impl Opened {
    /// Builds the outbox without a connection.
    pub(crate) async fn new(
        shard: &Shard,
        handlers: Vec<Registration>,
    ) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let (Shard { url, config, .. }, token) = (shard, CancellationToken::new());
        let (password, mut file) = (shard.password.clone(), None);
        let outbox: Arc<dyn AnyOutbox> = match Family::of(url)? {
            Family::Postgres => {
                let pool = lazy(postgres_hosts(url)?, password, PgConnectOptions::password);
                Arc::new(on(pool, config, handlers, &token).await?)
            }
            Family::MySql => {
                let pool = lazy::<MySql>(url.parse()?, password, MySqlConnectOptions::password);
                Arc::new(on(pool, config, handlers, &token).await?)
            }
            Family::Sqlite => {
                let pool = SqlitePool::connect_lazy(url)?;
                file = Some(pool.connect_options().get_filename().to_owned());
                Arc::new(on((pool, None), config, handlers, &token).await?)
            }
        };
        Ok(Self {
            shard: shard.name.clone(),
            outbox,
            token,
            file,
            has_password_source: shard.password.is_some(),
        })
    }

    /// An outbox without handlers that follows the primary.
    pub(crate) async fn on_primary(shard: &Shard) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let opened = Self::new(shard, Vec::new()).await?;
        opened.outbox.follow().await?;
        Ok(opened)
    }
}

async fn on<P>(
    (pool, primary): (P, Option<Box<dyn Follow>>),
    config: &Config,
    registrations: Vec<Registration>,
    token: &CancellationToken,
) -> Result<On<P::Database>, Box<dyn Error + Send + Sync>>
where
    P: Pool + Clone,
    P::Database: Database<Pool = P>,
{
    let builder = Outbox::builder(pool.clone()).config(config.clone()).handlers(registrations);
    Ok(On {
        pool,
        direct: Mutex::default(),
        outbox: builder.shutdown_on(token.clone()).build().await?,
        primary,
    })
}

macro_rules! on_each {
    ($($database:ident: $renewed:path),*) => {$(
        impl On<$database> {
            async fn open(&self) -> Result<<$database as sqlx::Database>::Connection, sqlx::Error> {
                $renewed(&self.pool.connect_options()).connect().await
            }

            async fn rows(&self, sql: String) -> Result<Vec<<$database as sqlx::Database>::Row>, sqlx::Error> {
                let mut direct = self.direct.lock().await;
                let mut conn = match direct.take() {
                    Some(conn) => conn,
                    None => self.open().await?,
                };
                let rows = sqlx::query(AssertSqlSafe(sql)).persistent(false).fetch_all(&mut conn).await;
                // It is dropped after a cancellation or an I/O error.
                *direct = matches!(rows, Ok(_) | Err(sqlx::Error::Database(_))).then_some(conn);
                rows
            }
        }

        #[async_trait]
        impl AnyOutbox for On<$database> {
            fn family(&self) -> Family {
                Family::$database
            }

            fn admin(&self) -> Admin {
                self.outbox.admin()
            }

            fn config(&self) -> &Config {
                self.outbox.config()
            }

            fn grant_script(&self, rights: Rights, to: &str) -> String {
                self.outbox.grant_script(rights, to)
            }

            async fn follow(&self) -> Result<(), FailoverError> {
                let Some(primary) = &self.primary else { return Ok(()) };
                primary.follow().await
            }

            async fn renew_password(&self) {
                if let Some(primary) = &self.primary {
                    primary.renew_password().await;
                }
            }

            async fn migrate(&self) -> Result<bool, SchemaError> {
                self.outbox.migrate_with_indexes().await
            }

            async fn consumers(&self, prefix: &str) -> Result<Vec<GroupOverview>, InboxError> {
                let inbox = Inbox::builder(self.pool.clone()).table_prefix(prefix);
                let inbox = self.outbox.config().schema.iter().fold(inbox, |inbox, schema| inbox.schema(schema));
                inbox.build()?.overview().await
            }

            async fn start(&self) -> Result<Running, StartError> {
                self.outbox.start().await
            }

            async fn check(&self) -> Result<(), SchemaError> {
                self.outbox.check().await
            }

            async fn publish_handlers(&self) -> Result<(), SchemaError> {
                self.outbox.publish_handlers().await
            }

            async fn connect(&self) -> Result<(), FailoverError> {
                self.follow().await?;
                Ok(self.open().await?.close().await?)
            }

            async fn try_statement(&self, sql: String) -> Result<(), sqlx::Error> {
                self.rows(sql).await.map(drop)
            }

            async fn texts(&self, sql: String) -> Result<Vec<String>, sqlx::Error> {
                let rows = self.rows(sql).await?;
                rows.iter().map(|row| row.try_get(row.len().saturating_sub(1))).collect()
            }
        }
    )*};
}

on_each! { Postgres: Postgres::renewed, MySql: MySql::renewed, Sqlite: Arc::clone }
