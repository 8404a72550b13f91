//! An inbox that belongs to an outbox.

use std::time::Duration;

use keylane::{
    OutboxBuilder, StoreError,
    database::{Database, ErrorClass},
    handler::BoxFuture,
    inner::{Companion, with_companion},
    sqlx::Pool,
};

use crate::{Inbox, InboxDatabase, InboxError};

/// Adds `with_inbox` to [`OutboxBuilder`].
pub trait BuilderExt {
    /// Gives handlers a `State<Inbox<_>>` on the outbox's pool and in its schema. `Outbox::migrate` creates its table
    /// `inbox_message`, and the workers purge the rows of their handlers after `retention.dedup_for`. The rows of any
    /// other group stay until you call [`Inbox::purge_groups`] or [`Inbox::purge`].
    #[must_use]
    fn with_inbox(self) -> Self;
}

impl<DB: InboxDatabase + Database<Pool = Pool<DB>>> BuilderExt for OutboxBuilder<DB> {
    fn with_inbox(self) -> Self {
        with_companion(self, |pool, config| {
            let builder =
                config.schema.iter().fold(Inbox::builder(pool.clone()), |builder, name| builder.schema(name));
            // The outbox has validated the schema's name by the same rules.
            let inbox = builder.build().ok()?;
            Some((inbox.clone(), Maintained { inbox, retention: config.retention.dedup_for }))
        })
    }
}

struct Maintained<DB: InboxDatabase> {
    inbox: Inbox<DB>,
    retention: Duration,
}

impl<DB: InboxDatabase> Companion for Maintained<DB> {
    fn migrate(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async { self.inbox.migrate().await.map_err(failed("migrate")) })
    }

    fn purge(&self, handlers: Vec<String>) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            self.inbox.purge_groups(handlers, self.retention).await.map(drop).map_err(failed("purge"))
        })
    }
}

fn failed(call: &'static str) -> impl Fn(InboxError) -> StoreError {
    move |error| {
        StoreError::new(call, if error.is_retryable() { ErrorClass::Retry } else { ErrorClass::Setup }, error)
    }
}
