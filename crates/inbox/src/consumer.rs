//! The steps of [`Inbox::run`] for `keylane-consumer`, which times its handler apart from them. No version number covers
//! this module.
//!
//! The consumer knows how long a handler may take, so the server can end a transaction that a frozen process has left open.

use std::{error::Error, time::Duration};

use keylane_sql::{Family, Kind, Lent, TransactionManager, Value};
use sqlx::{AssertSqlSafe, SqlSafeStr};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

pub use crate::blame::Blame;
use crate::{
    batch::Batch,
    claim::Claim,
    dead_letters::mark_of,
    error::{InboxError, OnceError, rejects_work},
    inbox::{Inbox, InboxDatabase},
    session::Session,
    take::{Taken, new_token},
    templates::Templates,
};

/// Begins a token that names its topic. Other tokens are hexadecimal.
const TOPIC_TAG: char = 't';
/// The codes of deadlocks and serialization failures.
const CONFLICTS: [&str; 6] = ["40001", "40P01", "1020", "1213", "1467", "6235"];

/// An inbox as one topic of a consumer uses it.
pub struct Steps<'a, DB: InboxDatabase> {
    /// The inbox, with the sources of the messages.
    pub inbox: Inbox<DB>,
    /// The consumer group.
    pub group: &'a str,
    /// The topic.
    pub topic: &'a str,
    /// After this much silence the server ends a transaction.
    pub limit: Duration,
}

/// Why messages were not taken. For a batch, all but `Seen` may concern only one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Untaken {
    /// They were consumed before.
    Seen,
    /// The event was consumed from another topic.
    OtherTopic,
    /// This delivery has become a dead letter.
    Dead,
    /// Another consumer has a claim or an open transaction.
    Held,
}

/// A transaction that has taken messages.
pub struct Open<DB: InboxDatabase> {
    session: Session<DB>,
    taken: Taken,
    began: Instant,
    /// The places of the new messages.
    pub fresh: Vec<usize>,
}

impl<DB: InboxDatabase> Open<DB> {
    /// The connection for the work.
    pub fn conn(&mut self) -> &mut DB::Connection {
        self.session.conn()
    }

    /// Returns whether the server has responded.
    pub async fn roll_back(self) -> bool {
        self.session.roll_back().await
    }

    /// The same after work that was cancelled, whose connection is never reused.
    pub async fn abandon(mut self) -> bool {
        DB::script(self.conn(), "ROLLBACK").await.is_ok()
    }
}

impl<DB: InboxDatabase> Steps<'_, DB> {
    /// Takes the messages with these ids. `deliveries` are their names for [`mark_dead`](Self::mark_dead).
    pub async fn open(
        &self,
        ids: &[&str],
        deliveries: &[String],
    ) -> Result<Result<Open<DB>, Untaken>, InboxError> {
        let mut session = self.connect().await?;
        match self.take(&mut session, ids, deliveries).await {
            Ok(Ok((taken, fresh))) => Ok(Ok(Open { session, taken, began: Instant::now(), fresh })),
            Ok(Err(Untaken::OtherTopic)) if ids.len() == 1 => session.end(Ok(Err(Untaken::OtherTopic))).await,
            Ok(Err(untaken)) => {
                session.roll_back().await;
                Ok(Err(untaken))
            }
            Err(error) => {
                let error = session.fail(error).await;
                let is_locked =
                    error.cause().and_then(sqlx::Error::as_database_error).is_some_and(DB::is_passing);
                if is_locked { Ok(Err(Untaken::Held)) } else { Err(error) }
            }
        }
    }

    async fn take(
        &self,
        session: &mut Session<DB>,
        ids: &[&str],
        deliveries: &[String],
    ) -> Result<Result<(Taken, Vec<usize>), Untaken>, InboxError> {
        let Inbox { shared, sources, .. } = &self.inbox;
        // Within the transaction, InnoDB would fix the handler's snapshot at this read.
        let reads_first = DB::DIALECT.family == Family::MySql;
        if reads_first && self.has_mark(session, deliveries).await? {
            return Ok(Err(Untaken::Dead));
        }
        self.begin(session).await?;
        let tag = format!("{TOPIC_TAG}{:08x}", xxh3_64(self.topic.as_bytes()) >> 32);
        let token = format!("{tag}{}", &new_token()[tag.len()..]);
        let taken = shared.take_with::<DB>(session.conn(), self.group, ids, sources, token).await?;
        let is_other = |token: &str| token.starts_with(TOPIC_TAG) && !token.starts_with(&tag);
        if let Some((row, _)) = taken.consumed.iter().find(|(_, token)| is_other(token)) {
            shared.retain::<DB>(session.conn(), self.group, vec![row.clone()]).await?;
            return Ok(Err(Untaken::OtherTopic));
        }
        let batch = Batch::<()>::of(ids, &taken);
        if !batch.in_progress.is_empty() {
            return Ok(Err(Untaken::Held));
        }
        if batch.fresh.is_empty() {
            return Ok(Err(Untaken::Seen));
        }
        if !reads_first && self.has_mark(session, deliveries).await? {
            return Ok(Err(Untaken::Dead));
        }
        if let Some(reset) = Templates::of::<DB>().limits.before_work {
            DB::script(session.conn(), reset).await.map_err(InboxError::of::<DB>("take"))?;
        }
        Ok(Ok((taken, batch.fresh)))
    }

    async fn connect(&self) -> Result<Session<DB>, InboxError> {
        Lent::from(&self.inbox.pool, true).await.map(Session::new).map_err(InboxError::of::<DB>("connect"))
    }

    async fn begin(&self, session: &mut Session<DB>) -> Result<(), InboxError> {
        let Templates { begin, limits, .. } = Templates::of::<DB>();
        let seconds = self.limit.as_millis().div_ceil(1000).to_string();
        let sql = format!("{begin}{}", limits.set.replace("{seconds}", &seconds));
        session.reset = limits.reset;
        let begun = DB::TransactionManager::begin(session.conn(), Some(AssertSqlSafe(sql).into_sql_str()));
        begun.await.map_err(InboxError::of::<DB>("begin"))
    }

    async fn has_mark(&self, session: &mut Session<DB>, deliveries: &[String]) -> Result<bool, InboxError> {
        let (shared, marks) = (&self.inbox.shared, deliveries.iter().map(|name| mark_of(name)).collect());
        let values = vec![Value::Exact(self.group.to_owned()), Value::Exacts(marks)];
        let rows =
            DB::query(session.conn(), &shared.sql.count_marks, values, &[Kind::Int], shared.named).await;
        Ok(rows.map_err(InboxError::of::<DB>("take"))?.iter().any(|row| row.count(0) > 0))
    }

    /// Commits the work, and that its messages are consumed. The inner error means that the database rejected what the
    /// work did, for example by a deferred constraint.
    pub async fn complete<E>(&self, open: Open<DB>) -> Result<Result<(), InboxError>, OnceError<E>> {
        match open
            .session
            .complete::<E>(&self.inbox.shared, self.group, &open.taken, open.began.elapsed())
            .await
        {
            Err(OnceError::Commit(error) | OnceError::Inbox(error)) if rejects_work::<DB>(&error) => {
                Ok(Err(error))
            }
            result => result.map(Ok),
        }
    }

    /// Commits the taking of one message as a claim.
    pub async fn claim(&self, open: Open<DB>, id: &str) -> Result<Claim<DB>, InboxError> {
        open.session.end(Ok(Claim::new(&self.inbox, id, self.group, open.taken))).await
    }

    /// Like [`Inbox::write_failure`].
    pub async fn write_failure(&self, id: &str, error: &str, cost: Duration) -> Result<(), InboxError> {
        let mut session = self.connect().await?;
        self.begin(&mut session).await?;
        self.inbox.write_failure_in(session, id, self.group, error, cost).await
    }

    /// The time since the first recorded attempt of a message, by the database's clock.
    pub async fn age(&self, id: &str) -> Result<Duration, InboxError> {
        let (Inbox { shared, sources, .. }, mut session) = (&self.inbox, self.connect().await?);
        self.begin(&mut session).await?;
        let read = async {
            let row = shared.row_of::<DB>(session.conn(), self.group, id, sources).await?;
            let values = vec![Value::Exact(self.group.to_owned()), Value::Exact(row)];
            let rows = DB::query(session.conn(), &shared.sql.age, values, &[Kind::Int], shared.named).await;
            Ok(rows
                .map_err(InboxError::of::<DB>("read age"))?
                .first()
                .map_or(Duration::ZERO, |row| row.millis(0)))
        };
        let age = read.await;
        session.end(age).await
    }

    /// Records that the delivery with this name has become a dead letter.
    pub async fn mark_dead(&self, delivery: &str, event_id: &str) -> Result<(), InboxError> {
        self.write_failure(&mark_of(delivery), event_id, Duration::ZERO).await
    }
}

/// Whether the database aborted a transaction because of another one.
pub fn is_conflict<DB: InboxDatabase>(error: &(dyn Error + 'static)) -> bool {
    let answer = error.downcast_ref().and_then(sqlx::Error::as_database_error);
    answer.is_some_and(|answer| CONFLICTS.contains(&DB::code_of(answer).as_str()))
}
