//! Transactions whose work has several kinds of errors.

use std::fmt;

use super::{Outbox, TransactionError};
use crate::{
    database::Database,
    store::{ErrorClass, StoreError},
};

impl<DB: Database> Outbox<DB> {
    /// Runs `work` in a transaction, commits it and [wakes](Self::wake) the workers.
    ///
    /// Unlike with [`transaction`](Self::transaction), the work can use `?` on errors of several types. They become
    /// an `anyhow::Error`, so the closure needs no annotation, and `?` on the result converts into `anyhow::Error`,
    /// `Box<dyn Error>`, [`HandlerError`](crate::HandlerError) or a wrapper of them. That keeps the work's error wrapped, so
    /// no downcast finds it. To get it back, write `.map_err(TransactionError::flatten)?`.
    ///
    /// Write the closure as `async |tx| { … }`. The form `|tx| async move { … }` does not compile, because its future
    /// cannot borrow `tx`. The type annotation that the compiler asks for does not help.
    ///
    /// ```no_run
    /// # use keylane::{Outbox, OutboxEvent, sqlx};
    /// # #[derive(serde::Serialize, serde::Deserialize, OutboxEvent)]
    /// # #[outbox(record_type = "order.placed", key = "order-{id}")]
    /// # struct OrderPlaced { id: i64 }
    /// # async fn place(outbox: Outbox<sqlx::Postgres>) -> Result<(), Box<dyn std::error::Error>> {
    /// let id = outbox
    ///     .transact(async |tx| {
    ///         let id = sqlx::query_scalar("INSERT INTO orders DEFAULT VALUES RETURNING id").fetch_one(&mut *tx).await?;
    ///         outbox.schedule(tx, &OrderPlaced { id }).await?;
    ///         Ok(id)
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`TransactionError`]; an error of the work rolls everything back.
    ///
    /// # Cancel safety
    /// As [`transaction`](Self::transaction).
    pub async fn transact<T>(
        &self,
        work: impl AsyncFnOnce(&mut DB::Connection) -> anyhow::Result<T>,
    ) -> Result<T, TransactionError<anyhow::Error>> {
        self.transaction(work).await
    }
}

impl<E: From<StoreError>> TransactionError<E> {
    /// The error of the work, or that of the database in the same type. Write
    /// `.map_err(TransactionError::flatten)?` wherever callers match on the error or downcast it. The result no longer tells whether a commit is in doubt.
    pub fn flatten(self) -> E {
        match self {
            Self::Work(error) => error,
            Self::Begin(error) | Self::Commit(error) => error.into(),
        }
    }
}

/// The message, which a `main` that returns this error prints.
impl<E: fmt::Debug> fmt::Debug for TransactionError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begin(error) => write!(f, "transaction could not begin: {error}"),
            Self::Work(error) => write!(f, "the work in the transaction failed: {error:?}"),
            Self::Commit(error) => write!(f, "{}: {error}", commit_outcome(error)),
        }
    }
}

pub(super) fn commit_outcome(error: &StoreError) -> &'static str {
    match error.class {
        ErrorClass::Record | ErrorClass::Duplicate => "the commit was refused",
        _ => "whether the commit happened is not known",
    }
}
