//! The two halves of [`Inbox::once`] for `keylane-adapters`, which runs the work between them.

use keylane_sql::{Probe, Wire};
use tokio::time::Instant;

use crate::{
    core::Shared,
    error::{InboxError, OnceError},
    inbox::{Inbox, InboxDatabase},
    once::Once,
    take::{Met, Taken},
    templates::Templates,
};

const SAVE: &str = "SAVEPOINT keylane_once";
const UNDO: &str = "ROLLBACK TO SAVEPOINT keylane_once";
const RELEASE: &str = "RELEASE SAVEPOINT keylane_once";

/// A new message, taken within a savepoint of the caller's transaction.
#[must_use = "end it, or the message stays in progress"]
pub struct OpenMessage<'a, DB: InboxDatabase> {
    inbox: &'a Inbox<DB>,
    group: &'a str,
    taken: Taken,
    began: Instant,
}

impl<'a, DB: InboxDatabase> OpenMessage<'a, DB> {
    /// Takes the message. `None` if it was consumed before.
    pub async fn begin<E>(
        inbox: &'a Inbox<DB>,
        conn: &mut impl Wire,
        event_id: &str,
        group: &'a str,
    ) -> Result<Option<Self>, OnceError<E>> {
        Shared::check(group, &[event_id])?;
        let failed = InboxError::of::<DB>("savepoint");
        if conn.has_lost_transaction(DB::DIALECT.family).await.map_err(&failed)? {
            return Err(OnceError::NoTransaction);
        }
        conn.script(SAVE).await.map_err(&failed)?;
        if let Some((set, _)) = Templates::of::<DB>().mark {
            conn.script(set).await.map_err(&failed)?;
        }
        let mut taken = match inbox.shared.take::<DB>(conn, group, &[event_id], &inbox.sources).await {
            Ok(taken) => taken,
            Err(error) => {
                // The first error is the cause. After a deadlock, no savepoint is left to return to.
                undo(conn).await.unwrap_or_default();
                return Err(error.into());
            }
        };
        let Some((_, met)) = taken.met.pop() else {
            return Ok(Some(Self { inbox, group, taken, began: Instant::now() }));
        };
        undo(conn).await.map_err(&failed)?;
        match met {
            Met::Seen => Ok(None),
            Met::Busy { owner, left } => {
                Err(OnceError::InProgress { event_id: event_id.to_owned(), owner, left })
            }
        }
    }

    /// Marks the message as consumed if the work has succeeded, and otherwise rolls back to the savepoint.
    pub async fn end<T, E>(self, conn: &mut impl Wire, work: Result<T, E>) -> Result<Once<T>, OnceError<E>> {
        let failed = |error| InboxError::of::<DB>("savepoint")(error).after_work::<DB>();
        let done = match work {
            Ok(done) => done,
            Err(error) => {
                undo(conn).await.map_err(failed)?;
                return Err(OnceError::Work(error));
            }
        };
        let error = match self.finish(conn).await {
            Ok(true) => return Ok(conn.script(RELEASE).await.map(|()| Once::Done(done)).map_err(failed)?),
            Ok(false) => return Err(OnceError::Ended),
            Err(error) => error.after_work::<DB>(),
        };
        undo(conn).await.unwrap_or_default();
        Err(error.into())
    }

    /// `false` if the work has ended the transaction.
    async fn finish(&self, conn: &mut impl Wire) -> Result<bool, InboxError> {
        let (shared, cost) = (&self.inbox.shared, self.began.elapsed());
        Ok(Shared::is_same::<DB>(conn).await?
            && shared.finish::<DB>(conn, self.group, &self.taken, cost, true).await?)
    }
}

async fn undo(conn: &mut impl Wire) -> Result<(), sqlx::Error> {
    conn.script(UNDO).await?;
    conn.script(RELEASE).await
}
