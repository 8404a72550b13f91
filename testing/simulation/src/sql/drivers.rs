//! The user's code on the drivers of sqlx.

use std::sync::Arc;

use keylane::{HandlerError, handler::BoxFuture};
use keylane_checker::What;
use sqlx::{AssertSqlSafe, ConnectOptions, Connection, Executor, MySql, Postgres, Sqlite, pool::PoolOptions};

use super::{
    journal::{self, Syntax},
    proxy,
};
use crate::{backend::Backend, client::Client, fate::Stray, node::Process, stray::Misuse};

pub(super) trait Driver: Backend {
    const SYNTAX: Syntax;

    fn url(pool: &Self::Pool) -> String;

    async fn texts(pool: &Self::Pool, sql: String) -> sqlx::Result<Vec<String>>;
}

fn connect<DB: sqlx::Database>(client: Arc<Client>) -> Option<sqlx::Pool<DB>> {
    let world = Arc::clone(&client.world);
    let options: <DB::Connection as Connection>::Options = world.server.as_ref()?.url.parse().ok()?;
    let mut url = options.to_url_lossy();
    if let Some((host, port)) = url.host_str().zip(url.port()) {
        url.set_port(Some(proxy::start(format!("{host}:{port}"), client).ok()?)).ok()?;
    }
    PoolOptions::new().acquire_timeout(world.call_timeout).connect_lazy(url.as_str()).ok()
}

macro_rules! driver {
    ($database:ty, $syntax:expr) => {
        impl Driver for $database {
            const SYNTAX: Syntax = $syntax;

            fn url(pool: &Self::Pool) -> String {
                pool.connect_options().to_url_lossy().into()
            }

            async fn texts(pool: &Self::Pool, sql: String) -> sqlx::Result<Vec<String>> {
                sqlx::query_scalar(AssertSqlSafe(sql)).fetch_all(pool).await
            }
        }

        impl Backend for $database {
            type Savepoint<'a> = sqlx::Transaction<'a, Self>;

            fn pool(client: Arc<Client>) -> Self::Pool {
                connect(client).expect("a proxy in front of the server")
            }

            fn savepoint(conn: &mut Self::Connection) -> BoxFuture<'_, Option<Self::Savepoint<'_>>> {
                Box::pin(async { conn.begin().await.ok() })
            }

            fn release(savepoint: Self::Savepoint<'_>) -> BoxFuture<'_, bool> {
                Box::pin(async { savepoint.commit().await.is_ok() })
            }

            fn push_effect<'a>(
                conn: &'a mut Self::Connection,
                process: &'a Process,
                effect: &'a str,
            ) -> BoxFuture<'a, Result<(), HandlerError>> {
                let qualifier = process.world.server.as_ref().map_or("", |server| &server.qualifier);
                let insert = format!("INSERT INTO {qualifier}effect VALUES ('{effect}')");
                Box::pin(async { Ok(conn.execute(AssertSqlSafe(insert)).await.map(drop)?) })
            }

            fn stray<'a>(
                conn: &'a mut Self::Connection,
                _: &'a Self::Pool,
                misuse: Misuse<'a>,
            ) -> BoxFuture<'a, Result<(), HandlerError>> {
                Box::pin(async { Ok(conn.execute(ending(misuse)).await.map(drop)?) })
            }
        }
    };
}

driver!(Postgres, journal::POSTGRES);
driver!(MySql, journal::MYSQL);
driver!(Sqlite, journal::SQLITE);

/// Notes a misuse, and returns its statements.
fn ending(misuse: Misuse<'_>) -> &'static str {
    *misuse.has_ended_transaction = true;
    if !matches!(misuse.stray, Stray::Commits | Stray::Keeps) {
        return "ROLLBACK; BEGIN";
    }
    for (event, handler) in misuse.effects {
        misuse.process.note(What::EffectApart { event, handler });
    }
    "COMMIT; BEGIN"
}
