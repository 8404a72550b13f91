//! Reading your own writes.

use std::time::Duration;

use crate::{admin::SettledError, database::Database, outbox::Outbox};

impl<DB: Database> Outbox<DB> {
    /// Waits until the records of this key that were committed before the call are done, whichever replica delivers
    /// them. Call it after the commit, and then read what the handlers have written.
    ///
    /// It does not wait for events that are not due yet, or that a handler schedules meanwhile. A record is done once it is completed, by its handler or a
    /// fallback, or has failed without blocking its key. All waiters of an outbox share one query per round.
    /// It may return up to a second after `timeout` if the database is slow.
    ///
    /// ```
    #[doc = include_str!("../doc/outbox.txt")]
    /// # let running = outbox.start().await?;
    /// outbox.transaction(async |tx| outbox.schedule(tx, &OrderPlaced { id: 42 }).await).await?;
    /// outbox.settled("order-42", Duration::from_secs(5)).await?;
    /// # running.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`SettledError`], with the reason that [`Admin::explain_key`](crate::admin::Admin::explain_key) gives.
    ///
    /// # Cancel safety
    /// It only reads.
    pub async fn settled(&self, key: &str, timeout: Duration) -> Result<(), SettledError> {
        self.admin().settled(key, timeout, &self.inner.waiters).await
    }
}
