//! tokio-postgres. Statements are unnamed and take one round trip each. With a pool of deadpool, the module
//! `deadpool_postgres` keeps them prepared.

use ::tokio_postgres::{
    Error, Row, Transaction,
    types::{ToSql, Type},
};
use keylane::{
    Outbox,
    sql::{Cell, Client, ClientError, Column, Query, Through},
    sqlx::Postgres,
};

use crate::{Inbox, Once, OnceError, inbox};

/// Adds `on` to [`Outbox`].
pub trait OutboxExt {
    /// Schedules and cancels in this transaction. Call [`Outbox::wake`] after the commit.
    fn on<'a>(&'a self, tx: &'a Transaction<'a>) -> Through<'a, Postgres, Adapter<'a>>;
}

impl OutboxExt for Outbox<Postgres> {
    fn on<'a>(&'a self, tx: &'a Transaction<'a>) -> Through<'a, Postgres, Adapter<'a>> {
        self.through(Adapter(tx))
    }
}

/// Adds `once_on` to [`Inbox`].
pub trait InboxExt {
    /// Runs `work` in this transaction unless the message was consumed before; see [`once`](crate::once).
    async fn once_on<T, E>(
        &self,
        tx: &Transaction<'_>,
        event_id: &str,
        group: &str,
        work: impl AsyncFnOnce(&Transaction<'_>) -> Result<T, E>,
    ) -> Result<Once<T>, OnceError<E>>;

    /// The same in a handler: the event id and the handler's id identify the effect.
    async fn once_for<T, E>(
        &self,
        tx: &Transaction<'_>,
        delivery: &keylane::Delivery,
        work: impl AsyncFnOnce(&Transaction<'_>) -> Result<T, E>,
    ) -> Result<Once<T>, OnceError<E>> {
        self.once_on(tx, &delivery.event_id.to_string(), &delivery.handler, work).await
    }
}

impl InboxExt for Inbox<Postgres> {
    async fn once_on<T, E>(
        &self,
        tx: &Transaction<'_>,
        event_id: &str,
        group: &str,
        work: impl AsyncFnOnce(&Transaction<'_>) -> Result<T, E>,
    ) -> Result<Once<T>, OnceError<E>> {
        let begun = inbox::begin(self, &mut Adapter(tx), event_id, group).await?;
        let Some(message) = begun else { return Ok(Once::Seen) };
        let done = work(tx).await;
        inbox::end(message, &mut Adapter(tx), done).await
    }
}

/// A transaction of tokio-postgres as a [`Client`].
pub struct Adapter<'a>(pub(crate) &'a Transaction<'a>);

impl Client for Adapter<'_> {
    fn in_transaction(&mut self) -> bool {
        true
    }

    async fn command(&mut self, query: Query<'_>) -> Result<(), ClientError> {
        self.0.batch_execute(query.text).await.map_err(failed)
    }

    async fn execute(&mut self, query: Query<'_>) -> Result<u64, ClientError> {
        let parameters: Vec<_> = query.parameters.iter().map(typed).collect();
        self.0.execute_typed(query.text, &parameters).await.map_err(failed)
    }

    async fn query(&mut self, query: Query<'_>, columns: &[Column]) -> Result<Vec<Vec<Cell>>, ClientError> {
        let parameters: Vec<_> = query.parameters.iter().map(typed).collect();
        cells(&self.0.query_typed(query.text, &parameters).await.map_err(failed)?, columns)
    }
}

pub(crate) fn typed(cell: &Cell) -> (&(dyn ToSql + Sync), Type) {
    match cell {
        Cell::Null => (&None::<&str>, Type::TEXT),
        Cell::Int(number) => (number, Type::INT8),
        Cell::Text(text) => (text, Type::TEXT),
        Cell::Bytes(bytes) => (bytes, Type::BYTEA),
    }
}

pub(crate) fn cells(rows: &[Row], columns: &[Column]) -> Result<Vec<Vec<Cell>>, ClientError> {
    let cell = |row: &Row, at, column: &Column| match column {
        Column::Int => Ok(row.try_get::<_, Option<i64>>(at)?.map_or(Cell::Null, Cell::Int)),
        Column::Text => Ok(row.try_get::<_, Option<String>>(at)?.map_or(Cell::Null, Cell::Text)),
    };
    let cells = |row| columns.iter().enumerate().map(|(at, column)| cell(row, at, column)).collect();
    rows.iter().map(cells).collect::<Result<_, Error>>().map_err(ClientError::setup)
}

pub(crate) fn failed(error: Error) -> ClientError {
    match error.as_db_error().map(|server| (server.code().code().to_owned(), server.message().to_owned())) {
        Some((code, message)) => ClientError::server(code, message, error),
        None => ClientError::connection(error),
    }
}
