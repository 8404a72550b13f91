//! The adapter for both versions of SeaORM, which differ only in names.

/// Defines a module's items. The module provides `of_sqlx`, which finds the error of sqlx in an error of SeaORM.
macro_rules! sea_adapter {
    ($orm:ident, $execute:ident, $query:ident) => {
        use ::$orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, QueryResult, Statement, Value};
        use keylane::{
            Outbox,
            sql::{Cell, Client, ClientError, Column, Family, Query, SqlDatabase, Through},
        };

        use crate::{Inbox, InboxDatabase, Once, OnceError, inbox};

        /// Adds `on` to [`Outbox`].
        pub trait OutboxExt<DB: SqlDatabase> {
            /// Schedules and cancels in this transaction. Call [`Outbox::wake`] after the commit.
            fn on<'a>(&'a self, tx: &'a DatabaseTransaction) -> Through<'a, DB, Adapter<'a>>;
        }

        impl<DB: SqlDatabase> OutboxExt<DB> for Outbox<DB> {
            fn on<'a>(&'a self, tx: &'a DatabaseTransaction) -> Through<'a, DB, Adapter<'a>> {
                self.through(Adapter(tx))
            }
        }

        /// Adds `once_on` to [`Inbox`].
        pub trait InboxExt {
            /// Runs `work` in this transaction unless the message was consumed before; see [`once`](crate::once).
            async fn once_on<T, E>(
                &self,
                tx: &DatabaseTransaction,
                event_id: &str,
                group: &str,
                work: impl AsyncFnOnce(&DatabaseTransaction) -> Result<T, E>,
            ) -> Result<Once<T>, OnceError<E>>;

            /// The same in a handler: the event id and the handler's id identify the effect.
            async fn once_for<T, E>(
                &self,
                tx: &DatabaseTransaction,
                delivery: &keylane::Delivery,
                work: impl AsyncFnOnce(&DatabaseTransaction) -> Result<T, E>,
            ) -> Result<Once<T>, OnceError<E>> {
                self.once_on(tx, &delivery.event_id.to_string(), &delivery.handler, work).await
            }
        }

        impl<DB: InboxDatabase> InboxExt for Inbox<DB> {
            async fn once_on<T, E>(
                &self,
                tx: &DatabaseTransaction,
                event_id: &str,
                group: &str,
                work: impl AsyncFnOnce(&DatabaseTransaction) -> Result<T, E>,
            ) -> Result<Once<T>, OnceError<E>> {
                let begun = inbox::begin(self, &mut Adapter(tx), event_id, group).await?;
                let Some(message) = begun else { return Ok(Once::Seen) };
                let done = work(tx).await;
                inbox::end(message, &mut Adapter(tx), done).await
            }
        }

        /// A transaction of SeaORM as a [`Client`].
        pub struct Adapter<'a>(&'a DatabaseTransaction);

        impl Client for Adapter<'_> {
            fn in_transaction(&mut self) -> bool {
                true
            }

            async fn command(&mut self, query: Query<'_>) -> Result<(), ClientError> {
                self.backend(query.family)?;
                self.0.execute_unprepared(query.text).await.map(drop).map_err(|error| failed(query.family, error))
            }

            async fn execute(&mut self, query: Query<'_>) -> Result<u64, ClientError> {
                let (family, backend) = (query.family, self.backend(query.family)?);
                let done = match query.parameters.is_empty() {
                    true => self.0.execute_unprepared(query.text).await,
                    false => self.0.$execute(statement(backend, query)).await,
                };
                Ok(done.map_err(|error| failed(family, error))?.rows_affected())
            }

            async fn query(&mut self, query: Query<'_>, columns: &[Column]) -> Result<Vec<Vec<Cell>>, ClientError> {
                let (family, backend) = (query.family, self.backend(query.family)?);
                let rows = self.0.$query(statement(backend, query)).await.map_err(|error| failed(family, error))?;
                let cells = |row| columns.iter().enumerate().map(|(at, column)| cell(row, at, *column)).collect();
                rows.iter().map(cells).collect::<Result<_, DbErr>>().map_err(ClientError::setup)
            }
        }

        impl Adapter<'_> {
            /// SeaORM chooses its database at run time, so the types cannot rule out a mismatch.
            fn backend(&self, family: Family) -> Result<DbBackend, ClientError> {
                match (family, self.0.get_database_backend()) {
                    (Family::Postgres, backend @ DbBackend::Postgres)
                    | (Family::MySql, backend @ DbBackend::MySql)
                    | (Family::Sqlite, backend @ DbBackend::Sqlite) => Ok(backend),
                    (_, backend) => Err(ClientError::setup(format!(
                        "the transaction is on {backend:?}, but Keylane was built for {family:?}: give both the same \
                         database"
                    ))),
                }
            }
        }

        fn statement(backend: DbBackend, query: Query<'_>) -> Statement {
            let value = |cell| match cell {
                Cell::Null => Value::String(None),
                Cell::Int(number) => Value::from(number),
                Cell::Text(text) => Value::from(text),
                Cell::Bytes(bytes) => Value::from(bytes),
            };
            Statement::from_sql_and_values(backend, query.text, query.parameters.into_iter().map(value))
        }

        fn cell(row: &QueryResult, at: usize, column: Column) -> Result<Cell, DbErr> {
            let cell = match column {
                Column::Int => row.try_get_by_index::<Option<i64>>(at)?.map(Cell::Int),
                Column::Text => match row.try_get_by_index::<Option<String>>(at) {
                    Ok(text) => text.map(Cell::Text),
                    Err(_) => row.try_get_by_index::<Option<Vec<u8>>>(at)?.map(Cell::Bytes),
                },
            };
            Ok(cell.unwrap_or(Cell::Null))
        }

        fn failed(family: Family, error: DbErr) -> ClientError {
            crate::codes::client_error!(family, error, of_sqlx(&error))
        }
    };
}

pub(crate) use sea_adapter;
