//! diesel-async, on plain or pooled connections. Build the outbox with [`Outbox::from_url`].

use ::diesel_async::{AsyncConnection, TransactionManager};
use futures::TryStreamExt;
use keylane::{
    Outbox,
    sql::{Cell, Client, ClientError, Column, Query, SqlDatabase, Through},
};

use crate::{
    Inbox, InboxDatabase, Once, OnceError,
    diesel_query::{AnyBackend, Fragment, cells, failed},
    inbox,
};

/// Adds `on` to [`Outbox`].
pub trait OutboxExt<DB: SqlDatabase> {
    /// Schedules and cancels in the transaction of this connection, which Diesel has begun. Call [`Outbox::wake`] after
    /// the commit.
    fn on<'a, C: AsyncConnection<Backend: AnyBackend>>(
        &'a self,
        tx: &'a mut C,
    ) -> Through<'a, DB, Adapter<'a, C>>;
}

impl<DB: SqlDatabase> OutboxExt<DB> for Outbox<DB> {
    fn on<'a, C: AsyncConnection<Backend: AnyBackend>>(
        &'a self,
        tx: &'a mut C,
    ) -> Through<'a, DB, Adapter<'a, C>> {
        self.through(Adapter(tx))
    }
}

/// Adds `once_on` to [`Inbox`].
pub trait InboxExt {
    /// Runs `work` in this transaction unless the message was consumed before; see [`once`](crate::once).
    async fn once_on<C: AsyncConnection<Backend: AnyBackend>, T, E>(
        &self,
        tx: &mut C,
        event_id: &str,
        group: &str,
        work: impl AsyncFnOnce(&mut C) -> Result<T, E>,
    ) -> Result<Once<T>, OnceError<E>>;

    /// The same in a handler: the event id and the handler's id identify the effect.
    async fn once_for<C: AsyncConnection<Backend: AnyBackend>, T, E>(
        &self,
        tx: &mut C,
        delivery: &keylane::Delivery,
        work: impl AsyncFnOnce(&mut C) -> Result<T, E>,
    ) -> Result<Once<T>, OnceError<E>> {
        self.once_on(tx, &delivery.event_id.to_string(), &delivery.handler, work).await
    }
}

impl<DB: InboxDatabase> InboxExt for Inbox<DB> {
    async fn once_on<C: AsyncConnection<Backend: AnyBackend>, T, E>(
        &self,
        tx: &mut C,
        event_id: &str,
        group: &str,
        work: impl AsyncFnOnce(&mut C) -> Result<T, E>,
    ) -> Result<Once<T>, OnceError<E>> {
        let begun = inbox::begin(self, &mut Adapter(&mut *tx), event_id, group).await?;
        let Some(message) = begun else { return Ok(Once::Seen) };
        let done = work(tx).await;
        inbox::end(message, &mut Adapter(tx), done).await
    }
}

/// A connection of diesel-async as a [`Client`].
pub struct Adapter<'a, C>(&'a mut C);

impl<C: AsyncConnection<Backend: AnyBackend>> Client for Adapter<'_, C> {
    fn in_transaction(&mut self) -> bool {
        matches!(
            C::TransactionManager::transaction_manager_status_mut(self.0).transaction_depth(),
            Ok(Some(_))
        )
    }

    async fn command(&mut self, query: Query<'_>) -> Result<(), ClientError> {
        self.0.batch_execute(query.text).await.map_err(|error| failed(query.family, error))
    }

    async fn execute(&mut self, query: Query<'_>) -> Result<u64, ClientError> {
        let family = query.family;
        let done = self.0.execute_returning_count(Fragment::from(query)).await;
        done.map(|rows| rows as u64).map_err(|error| failed(family, error))
    }

    async fn query(&mut self, query: Query<'_>, columns: &[Column]) -> Result<Vec<Vec<Cell>>, ClientError> {
        let family = query.family;
        let rows = self.0.load(Fragment::from(query)).await.map_err(|error| failed(family, error))?;
        let rows = rows.and_then(|row| std::future::ready(cells(&row, columns)));
        rows.try_collect().await.map_err(|error| failed(family, error))
    }
}
