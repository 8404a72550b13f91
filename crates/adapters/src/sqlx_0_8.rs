//! sqlx 0.8. Build the outbox with [`Outbox::from_url`].

use ::sqlx_0_8::{Connection, Database, Error, Executor, Row};
use keylane::{
    Outbox,
    sql::{Cell, Client, ClientError, Column, Family, Query, SqlDatabase, Through},
};

use crate::{Inbox, Once, OnceError, inbox};

/// Adds `on` to [`Outbox`].
pub trait OutboxExt<DB: SqlDatabase> {
    /// The connection of sqlx 0.8 for this database.
    type Connection;

    /// Schedules and cancels in the transaction of this connection, which sqlx has begun. Call [`Outbox::wake`] after
    /// the commit.
    fn on<'a>(&'a self, tx: &'a mut Self::Connection) -> Through<'a, DB, Adapter<'a, Self::Connection>>;
}

/// Adds `once_on` to [`Inbox`].
pub trait InboxExt {
    /// The connection of sqlx 0.8 for this database.
    type Connection;

    /// Runs `work` in this transaction unless the message was consumed before; see [`once`](crate::once).
    async fn once_on<T, E>(
        &self,
        tx: &mut Self::Connection,
        event_id: &str,
        group: &str,
        work: impl AsyncFnOnce(&mut Self::Connection) -> Result<T, E>,
    ) -> Result<Once<T>, OnceError<E>>;

    /// The same in a handler: the event id and the handler's id identify the effect.
    async fn once_for<T, E>(
        &self,
        tx: &mut Self::Connection,
        delivery: &keylane::Delivery,
        work: impl AsyncFnOnce(&mut Self::Connection) -> Result<T, E>,
    ) -> Result<Once<T>, OnceError<E>> {
        self.once_on(tx, &delivery.event_id.to_string(), &delivery.handler, work).await
    }
}

/// A connection of sqlx 0.8 as a [`Client`].
pub struct Adapter<'a, C>(&'a mut C);

/// A macro, because sqlx has no trait for the number of affected rows.
macro_rules! adapter {
    ($database:ident, $connection:ident) => {
        impl OutboxExt<keylane::sqlx::$database> for Outbox<keylane::sqlx::$database> {
            type Connection = ::sqlx_0_8::$connection;

            fn on<'a>(
                &'a self,
                tx: &'a mut Self::Connection,
            ) -> Through<'a, keylane::sqlx::$database, Adapter<'a, Self::Connection>> {
                self.through(Adapter(tx))
            }
        }

        impl InboxExt for Inbox<keylane::sqlx::$database> {
            type Connection = ::sqlx_0_8::$connection;

            async fn once_on<T, E>(
                &self,
                tx: &mut Self::Connection,
                event_id: &str,
                group: &str,
                work: impl AsyncFnOnce(&mut Self::Connection) -> Result<T, E>,
            ) -> Result<Once<T>, OnceError<E>> {
                let begun = inbox::begin(self, &mut Adapter(&mut *tx), event_id, group).await?;
                let Some(message) = begun else { return Ok(Once::Seen) };
                let done = work(tx).await;
                inbox::end(message, &mut Adapter(tx), done).await
            }
        }

        impl Client for Adapter<'_, ::sqlx_0_8::$connection> {
            fn in_transaction(&mut self) -> bool {
                self.0.is_in_transaction()
            }

            async fn command(&mut self, query: Query<'_>) -> Result<(), ClientError> {
                self.0.execute(query.text).await.map(drop).map_err(|error| failed(query.family, error))
            }

            async fn execute(&mut self, query: Query<'_>) -> Result<u64, ClientError> {
                let family = query.family;
                let done = self.0.execute(Self::bound(query)).await;
                Ok(done.map_err(|error| failed(family, error))?.rows_affected())
            }

            async fn query(
                &mut self,
                query: Query<'_>,
                columns: &[Column],
            ) -> Result<Vec<Vec<Cell>>, ClientError> {
                let family = query.family;
                let rows =
                    self.0.fetch_all(Self::bound(query)).await.map_err(|error| failed(family, error))?;
                let cell = |row: &<::sqlx_0_8::$database as Database>::Row, at: usize, column: &Column| {
                    let cell = match column {
                        Column::Int => row.try_get_unchecked::<Option<i64>, _>(at)?.map(Cell::Int),
                        Column::Text => row.try_get_unchecked::<Option<Vec<u8>>, _>(at)?.map(Cell::Bytes),
                    };
                    Ok(cell.unwrap_or(Cell::Null))
                };
                let cells =
                    |row| columns.iter().enumerate().map(|(at, column)| cell(row, at, column)).collect();
                rows.iter().map(cells).collect::<Result<_, Error>>().map_err(ClientError::setup)
            }
        }

        impl Adapter<'_, ::sqlx_0_8::$connection> {
            fn bound(query: Query<'_>) -> Bound<'_, ::sqlx_0_8::$database> {
                let unbound = ::sqlx_0_8::query(query.text).persistent(query.reusable);
                query.parameters.into_iter().fold(unbound, |query, cell| match cell {
                    Cell::Null => query.bind(None::<String>),
                    Cell::Int(number) => query.bind(number),
                    Cell::Text(text) => query.bind(text),
                    Cell::Bytes(bytes) => query.bind(bytes),
                })
            }
        }
    };
}

type Bound<'q, DB> = ::sqlx_0_8::query::Query<'q, DB, <DB as Database>::Arguments<'q>>;

#[cfg(feature = "sqlx-0-8-postgres")]
adapter!(Postgres, PgConnection);
#[cfg(feature = "sqlx-0-8-mysql")]
adapter!(MySql, MySqlConnection);
#[cfg(feature = "sqlx-0-8-sqlite")]
adapter!(Sqlite, SqliteConnection);

fn failed(family: Family, error: Error) -> ClientError {
    crate::codes::client_error!(family, error, Some(&error))
}
