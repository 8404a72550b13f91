//! tokio-postgres with a pool of deadpool, whose cache keeps the statements prepared.

use ::deadpool_postgres::Transaction;
use ::tokio_postgres::{
    Statement,
    types::{ToSql, Type},
};
use keylane::{
    Outbox,
    sql::{Cell, Client, ClientError, Column, Query, Through},
    sqlx::Postgres,
};

use crate::{
    Inbox, Once, OnceError, inbox,
    tokio_postgres::{Adapter as Unnamed, cells, failed, typed},
};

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

/// A transaction of deadpool-postgres as a [`Client`].
pub struct Adapter<'a>(&'a Transaction<'a>);

impl Client for Adapter<'_> {
    fn in_transaction(&mut self) -> bool {
        true
    }

    async fn command(&mut self, query: Query<'_>) -> Result<(), ClientError> {
        self.0.batch_execute(query.text).await.map_err(failed)
    }

    async fn execute(&mut self, query: Query<'_>) -> Result<u64, ClientError> {
        if !query.reusable {
            return Unnamed(self.0).execute(query).await;
        }
        let (statement, parameters) = self.prepare(&query).await?;
        self.0.execute(&statement, &parameters).await.map_err(failed)
    }

    async fn query(&mut self, query: Query<'_>, columns: &[Column]) -> Result<Vec<Vec<Cell>>, ClientError> {
        if !query.reusable {
            return Unnamed(self.0).query(query, columns).await;
        }
        let (statement, parameters) = self.prepare(&query).await?;
        cells(&self.0.query(&statement, &parameters).await.map_err(failed)?, columns)
    }
}

impl Adapter<'_> {
    async fn prepare<'q>(
        &self,
        query: &'q Query<'_>,
    ) -> Result<(Statement, Vec<&'q (dyn ToSql + Sync)>), ClientError> {
        let (parameters, types): (Vec<_>, Vec<Type>) = query.parameters.iter().map(typed).unzip();
        Ok((self.0.prepare_typed_cached(query.text, &types).await.map_err(failed)?, parameters))
    }
}
